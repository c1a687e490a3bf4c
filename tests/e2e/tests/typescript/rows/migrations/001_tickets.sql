create table ticket (id integer primary key, text text not null) strict;
