-- The latest appends. An id is the position of an append among those of all writers.
create table entries (id integer primary key, writer text not null, payload text not null) strict;
create index entries_by_writer on entries (writer);

-- The unbroken runs of each writer's numbers. Runs neither overlap nor touch.
create table runs (
  writer text not null,
  first integer not null,
  count integer not null,
  primary key (writer, first)
) strict, without rowid;
