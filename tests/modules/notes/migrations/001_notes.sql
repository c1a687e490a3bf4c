create table user (id integer primary key, name text not null unique, hash text not null, credit integer not null default 0);
create table token (hash text primary key, user integer not null references user);
create table note (id integer primary key, user integer not null references user, text text not null, file blob);
