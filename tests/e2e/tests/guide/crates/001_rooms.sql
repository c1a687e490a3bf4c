create table booking (id text primary key, room text not null, starts_at integer not null, cents integer not null) strict;
