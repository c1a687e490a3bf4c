create table done (task text not null);
