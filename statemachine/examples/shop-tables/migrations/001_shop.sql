create table customers (
  id integer primary key,
  name text not null,
  email text not null,
  country text not null
) strict;

create table orders (
  id integer primary key,
  customer integer not null references customers on delete cascade,
  at_ms integer not null,
  status text not null check (status in ('placed', 'paid', 'shipped')),
  address text not null,
  lines text not null, -- a list, as JSON
  total_cents integer not null,
  payment text,
  payment_page text
) strict;

create index orders_by_customer on orders (customer);
