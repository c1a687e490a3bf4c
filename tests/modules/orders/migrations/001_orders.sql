create table customers (id integer primary key, name text not null) strict;
create table products (id integer primary key, name text not null unique) strict;
create table orders (
  id integer primary key,
  customer integer not null references customers (id),
  cents integer not null,
  state text not null default 'new',
  note text not null default '',
  at integer not null default 0
) strict;
create index orders_of_customer on orders (customer, id);

with recursive n (i) as (select 0 union all select i + 1 from n limit 16000)
insert into customers select i, 'customer ' || i from n;
with recursive n (i) as (select 0 union all select i + 1 from n limit 32000)
insert into orders select i, i % 16000, 10000 + 7 * i, 'paid', printf('%.100c', 'x'), 1790000000 + i from n;
