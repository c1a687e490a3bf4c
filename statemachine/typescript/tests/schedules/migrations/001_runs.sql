create table run (what text not null);
