create table person (id integer primary key, name text collate nocase unique, city text collate rtrim);
create index person_by_city on person (city);

-- `kind` has no affinity, so it holds values of all types.
create table task (
  id integer primary key, kind, rank integer check (rank < 8), cost real, note text,
  owner integer references person on delete cascade, third as (rank % 3)
);
create index task_by_kind on task (kind, rank, cost);
create index task_by_owner on task (owner, rank desc);
create index task_by_cost on task (cost);
create index task_by_note on task (note);
create index task_by_third on task (third, kind);
create index costly_task on task (rank + 1) where cost > 2;
create view owned_task as select task.id, kind, rank, name from task left join person on person.id = owner;

create table trail (id integer primary key autoincrement, kind);
create index trail_by_kind on trail (kind);
create trigger task_deleted after delete on task begin
  insert into trail (kind) values (old.kind);
  delete from trail where id <= last_insert_rowid() - 30;
end;

create table label (kind, name text collate nocase, uses, extra, primary key (kind, name)) without rowid;
create index label_by_uses on label (uses);
create table label_copy (kind, name text collate nocase, uses, extra, primary key (kind, name)) without rowid;
create index label_copy_by_uses on label_copy (uses);

-- Often empty, and rebuilt by migrations.
create table flag (id integer primary key, n);

-- More rows than a call can name.
create table bulk (id integer primary key, batch integer, n integer);
create index bulk_by_batch on bulk (batch);
with recursive i (i) as (select 0 union all select i + 1 from i limit 640) insert into bulk select i, i / 600, 0 from i;

create virtual table search using fts5 (body);
create virtual table city_search using fts5 (city, content = person, content_rowid = id);
create virtual table search_terms using fts5vocab (search, row);
create virtual table span using rtree_i32 (id, low, high);
