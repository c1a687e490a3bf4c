create table member (user text primary key, role text not null);
