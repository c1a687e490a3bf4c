create table folder (id integer primary key);
insert into folder values (1);
create table note (id integer primary key, folder integer not null default 1 references folder, route text, text text);
create index by_text on note (text);
create virtual table own_content using fts5 (text);
create virtual table external_content using fts5 (text, content = note, content_rowid = id);
create virtual table no_content using fts5 (text, content = '');
create virtual table place using rtree_i32 (id, west, east, south, north);

create trigger added after insert on note when new.route in ('search', 'file') begin
  insert into own_content (rowid, text) values (new.id, new.text);
  insert into external_content (rowid, text) values (new.id, new.text);
  insert into no_content (rowid, text) values (new.id, new.text);
end;
create trigger removed after delete on note when old.route in ('search', 'file') begin
  delete from own_content where rowid = old.id;
  insert into external_content (external_content, rowid, text) values ('delete', old.id, old.text);
  insert into no_content (no_content, rowid, text) values ('delete', old.id, old.text);
end;
create trigger left_place after delete on note when old.route = 'place' begin
  delete from place where id = old.id;
end;
