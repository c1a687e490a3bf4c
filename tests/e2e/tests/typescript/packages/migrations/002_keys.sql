create table signing_key (name text primary key, jwk text not null);
