create table author (id integer primary key, name text not null unique) strict;
create table book (id integer primary key, author_id integer not null references author, name text not null) strict;
