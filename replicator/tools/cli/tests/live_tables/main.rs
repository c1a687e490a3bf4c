//! Tests the dependencies of live queries on tables, in real modules: only their SQLite has the hooks of
//! `statemachine/service/sqlite/keys.c`. The tests are in this crate, which can build modules and cache their code.

mod missed;
mod service;
mod statements;

use serde_json::json;

use crate::service::{Service, TYPESCRIPT};

const SHOP: &str = "
    create table customer (id integer primary key, email text collate nocase unique);
    create table product (id integer primary key, name text);
    create table purchase (id integer primary key, customer integer, product integer, day integer, note text);
    create index purchase_by_customer on purchase (customer, day);
    create table member (room text, user text, role, primary key (room, user)) without rowid;
    create virtual table review using fts5 (body);
    insert into customer select i, i || '@example.org' from number;
    insert into product select i, 'product' from number;
    insert into purchase select null, a.i, b.i, b.i, '' from number as a, number as b where b.i < 5;";

#[test]
fn write_outdates_only_the_queries_that_have_read_its_keys() {
    let mut service = Service::start(&TYPESCRIPT);
    service.run_script(SHOP);
    let buy = |customer| format!("insert into purchase (customer, product, day) values ({customer}, 1, 9)");
    let (own, other) = (&*buy(7), &*buy(8));
    let join = "select name, email from purchase cross join product on product.id = product
                cross join customer on customer.id = customer where customer = 7";
    let add_many = "insert into purchase (customer) select 8 from number as a, number as b limit 3000";
    // Each query, a write that outdates it, and a write that doesn't.
    for (query, relevant, irrelevant) in [
        ("select * from purchase where customer = 7 order by day desc limit 20", own, other),
        ("select * from purchase where customer = 7 and day > 3", own, other),
        ("select * from purchase where customer = 7 order by day nulls last", own, other),
        ("select max(day) from purchase where customer = 7", own, other),
        ("select count(*) from purchase where customer in (6, 7)", own, other),
        ("select * from purchase where customer = 7 and day = 9", own, "insert into purchase (customer) values (7)"),
        (
            "select * from product where id = 500",
            "insert into product values (500, '')",
            "delete from product where id = 99",
        ),
        (join, "update product set name = 'new' where id = 1", "update customer set email = 'x' where id = 8"),
        (
            "select id from customer where email = 'Ann@example.org'",
            "insert into customer (email) values ('ann@EXAMPLE.org')",
            "insert into customer (email) values ('bob@example.org')",
        ),
        (
            "select * from member where room = 'a'",
            "insert into member values ('a', 'ann', 1)",
            "insert into member values ('b', 'ann', 1)",
        ),
        ("select * from review('good')", "insert into review values ('good')", "insert into word values ('good')"),
        ("select count(*) from purchase where note = 'gift'", other, "update product set name = ''"),
        ("select * from product where id = 1", "create table later (id)", add_many),
        // Only the tree with the most keys counts as read whole.
        (
            "select sum(length(note)), (select name from product where id = 1) from purchase where customer = 8",
            own,
            "update product set name = 'other' where id = 2",
        ),
    ] {
        for (write, is_relevant) in [(irrelevant, false), (relevant, true)] {
            let answer = service.read(query);
            let (response, changed) = service.call("write", json!([[write]]));
            assert_eq!(response["ok"], "[[]]", "{write}");
            assert_eq!(answer.is_outdated_by(&changed), is_relevant, "`{query}` after `{write}`");
        }
    }
    let answer = service.read("select * from purchase where customer = 7");
    assert!(!answer.is_outdated_by(&service.run_script(other)), "an operator's write names its keys too");
}

#[test]
fn fuel_of_a_built_statement_is_independent_of_the_number_of_tables() {
    let mut service = Service::start(&TYPESCRIPT);
    let fuel = |service: &mut Service| {
        service.read("select n from tally where id in (0, 1)");
        service.machine.last_call_fuel()
    };
    let few = fuel(&mut service);
    service.run_script(&String::from_iter((0..300).map(|at| format!("create table other{at} (name text unique);"))));
    let many = fuel(&mut service);
    assert!(many < few + few / 10, "{few} fuel with few tables, and {many} with many");
}
