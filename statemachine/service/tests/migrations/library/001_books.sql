create table author (id integer primary key, name text not null unique);
create table book (
  id integer primary key,
  author integer not null references author on delete cascade,
  title text not null check (title != '')
);
create table loan (book integer references book deferrable initially deferred, since text default current_timestamp);
create table history (line text primary key) without rowid;
create view shelf as select name, title from book join author on author.id = book.author;
create virtual table search using fts5 (title, content = 'book', content_rowid = 'id');

create trigger book_added after insert on book begin
  insert into search (rowid, title) values (new.id, new.title);
end;
create trigger book_removed after delete on book begin
  insert into search (search, rowid, title) values ('delete', old.id, old.title);
  insert or ignore into history values ('removed ' || old.id);
end;
