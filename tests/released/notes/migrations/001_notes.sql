create table note (id integer primary key, text text not null, amount any, picture blob) strict;
create virtual table words using fts5 (text, content = note, content_rowid = id);
create trigger note_added after insert on note begin insert into words (rowid, text) values (new.id, new.text); end;
