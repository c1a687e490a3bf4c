create table items (id integer primary key, name text, listed integer not null default 1, added_ms integer, edits integer not null default 0);
create table items_that_customers_have_put_on_their_wish_lists_and_never_bought (id integer primary key);
insert into items (id, name, added_ms) values (1, 'tea', 1600000000000), (2, '', null), (3, null, null);
