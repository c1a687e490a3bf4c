create table a (x);
