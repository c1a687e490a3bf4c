-- With the amount in the index, the revenue of a period is summed without reading the orders.
create index orders_by_date on orders (at_ms, total_cents);
