create table event (run text not null, text text not null) strict;
