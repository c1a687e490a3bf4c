create table orders (
  id integer primary key,
  customer integer not null,
  item text not null,
  cents integer not null,
  state text not null,
  placed text not null
);
create index orders_of_customer on orders (customer, id);

-- 50 orders for each of 2,000 customers.
with recursive n (i) as (select 1 union all select i + 1 from n where i < 100000)
insert into orders (customer, item, cents, state, placed)
select 1 + i % 2000, 'a pot of green tea', 100 + i % 900, 'open', '2027-01-05T10:00:00.000Z' from n;
