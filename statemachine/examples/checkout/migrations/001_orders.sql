create table orders (
  id integer primary key,
  buyer text not null,
  email text not null,
  amount integer not null
) strict;
create index orders_by_buyer on orders (buyer);

-- What has happened to each order.
create table history (
  order_id integer not null references orders,
  event text not null,
  detail text not null
) strict;
create index history_by_order on history (order_id);
