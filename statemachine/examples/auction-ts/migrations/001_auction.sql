create table lot (
  number integer primary key,
  title text not null,
  price integer not null default 0,
  bidder text,
  ends_ms integer not null,
  is_over integer not null default false
) strict;

-- The e-mail addresses of the users who have given one.
create table address (user text primary key, address text not null) strict;
