-- The first migration. Once a cluster has applied a file, it must stay as it is: change the tables in a new one, such as
-- 002_authors.sql.
create table notes (
  id integer primary key,
  text text not null unique,
  written_at integer not null -- a `Time`: milliseconds since 1970
) strict;
