create table offer (price integer, seat text, primary key (price, seat)) strict;
create table booking (seat text primary key, holder text not null, is_paid integer not null default false) strict;
create table profile (user text primary key, name text, email text) strict;
create table cart (owner text not null, item text not null) strict;
