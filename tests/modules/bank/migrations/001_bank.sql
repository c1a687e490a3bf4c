create table account (id integer primary key, balance integer not null check (balance >= 0)) strict;
create table note (id integer primary key, account integer not null, text text not null) strict;
