create table item (
    id integer primary key,
    name text not null unique,
    amount integer not null default 0,
    is_open integer not null default 1,
    tags text not null default '[]',
    picture blob
) strict;

-- What timers and webhooks have seen.
create table note (text text not null) strict;
