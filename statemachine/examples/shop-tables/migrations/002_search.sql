-- A full-text index of the customers' names.
create virtual table customer_names using fts5(name, content = customers, content_rowid = id);
insert into customer_names (customer_names) values ('rebuild');

create trigger customer_added after insert on customers begin
  insert into customer_names (rowid, name) values (new.id, new.name);
end;

create trigger customer_renamed after update of id, name on customers begin
  insert into customer_names (customer_names, rowid, name) values ('delete', old.id, old.name);
  insert into customer_names (rowid, name) values (new.id, new.name);
end;

create trigger customer_erased after delete on customers begin
  insert into customer_names (customer_names, rowid, name) values ('delete', old.id, old.name);
end;
