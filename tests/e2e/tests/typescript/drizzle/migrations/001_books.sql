create table author (id integer primary key, name text not null unique, is_alive integer not null default 0) strict;
create table book (
  id integer primary key,
  author_id integer references author,
  name text not null check (name != ''),
  price real,
  tags text,
  printed_at integer
);
create trigger keep_emma before delete on book when old.name = 'Emma' begin select raise(abort, 'Emma stays'); end;
insert into author values (1, 'Austen', 0), (2, 'Smith', 1), (3, 'Nobody', 0);
insert into book values
  (1, 1, 'Emma', 9.5, '["old"]', 86400), (2, 1, 'Persuasion', 7, null, null), (3, 2, 'NW ''?', null, '[]', 0);
