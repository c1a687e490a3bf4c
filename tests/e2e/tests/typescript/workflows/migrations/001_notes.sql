create table notes (text text not null unique) strict;
