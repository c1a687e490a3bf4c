create table orders (
  id integer primary key,
  -- The buyer's or the shop's decision: open, shipped or cancelled.
  state text not null default 'open',
  payment text not null default 'pending'
) strict;
