create table member (user text primary key references rsm_accounts);
insert into member select user from rsm_accounts;
