create table ticket (id text not null, owner text, text text not null, at integer not null) strict;
