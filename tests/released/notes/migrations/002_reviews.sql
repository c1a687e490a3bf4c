create table review (id integer primary key, token real not null, child text, outcome text not null default '') strict;
