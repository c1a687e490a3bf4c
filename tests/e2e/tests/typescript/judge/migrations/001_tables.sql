create table number (i integer primary key);
with recursive n(i) as (select 0 union all select i + 1 from n where i < 159) insert into number select i from n;

create table tally (id integer primary key, n integer not null);
insert into tally values (0, 0), (1, 0);

create table item (id integer primary key, code integer unique, n integer check (n < 90), body text);
create trigger item_counted after update of n on item begin
  update tally set n = n + 1 where id = 0;
  select case new.n
    when 50 then raise(abort, 'aborted') when 51 then raise(fail, 'failed')
    when 52 then raise(ignore) when 53 then raise(rollback, 'rolled back') end;
end;

create table link (id integer primary key, item integer references item on delete cascade deferrable initially deferred);
create table pair (id integer, body text, n integer check (n < 90), primary key (id, body)) without rowid;
create virtual table word using fts5(body);
create virtual table box using rtree_i32(id, low, high);

-- One row fills a page. These are more pages than the cache holds, but less than the 1 MiB that a statement can undo.
create table wide (id integer primary key, n integer not null, body text);
insert into wide select i, 0, printf('%.2100c', 'w') from number;
-- The pages of these tables leave the cache between two writes of one statement.
create trigger wide_counted after update on wide when new.id in (0, 140) begin
  update tally set n = n + 1 where id = 1;
  update box set high = high + 1 where id = 0;
end;
insert into box values (0, 0, 0);
