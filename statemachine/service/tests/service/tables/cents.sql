alter table orders add column cents integer;
-- replicator: in steps
update orders set cents = euros * 100 where cents is null;
