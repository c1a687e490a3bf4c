create table item (id integer primary key, name text not null, cents integer not null);
