insert into author (name) values ('Anonymous');
