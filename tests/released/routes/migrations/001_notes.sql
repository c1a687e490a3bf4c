create table user (name text primary key, hash text not null);
create table token (token text primary key, user text not null references user);
create table note (user text not null references user, text text not null);
