create table ticket (id integer primary key, owner text, text text not null, state text not null default 'open') strict;
