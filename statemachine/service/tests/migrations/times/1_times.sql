create table visit (id integer primary key, at_ms integer, at_text text default current_timestamp, note text);
create table offer (price text, amount numeric, at_s integer default (unixepoch()), seen datetime);
create table setting (key text, value any) strict;
