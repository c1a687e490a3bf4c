create table picture (id integer primary key, data blob not null) strict;
