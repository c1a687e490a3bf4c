create table note (id integer primary key autoincrement, text text unique) strict;
