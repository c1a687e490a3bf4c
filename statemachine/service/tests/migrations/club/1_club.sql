create table post (id integer primary key, author text not null references rsm_accounts on delete cascade);
