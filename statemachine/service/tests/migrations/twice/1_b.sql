create table b (x);
