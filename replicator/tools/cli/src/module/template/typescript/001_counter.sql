-- Each file of this folder runs once, in the order of the numbers. To change the tables, add the next file.
create table counter (value integer not null) strict;
insert into counter (value) values (0);
