//! Tests which statements of a migration are followed by a check of foreign keys.

use super::{
    Machine,
    erasure::import_after,
    migrations::{MIGRATIONS, Versioned, swap},
};

const SCHEMA: &str = "
    create table parent (id integer primary key, name unique, note, code as (upper(name)) unique);
    create table child (id integer primary key, parent references parent, note);
    create table late (parent references parent deferrable initially deferred);
    create table coded (word, code as (upper(word)) references parent (code) on update cascade on delete set null);
    create table node (id primary key, up references node on delete cascade, tag unique on conflict replace) without rowid;
    create table log (entry);
    create trigger logged after insert on log when new.entry = 'drop' begin delete from parent; end;
    create view names as select name from parent;
    create trigger renamed instead of update on names begin update parent set name = new.name where id = 2; end;";
const ROWS: &str = "insert into parent values (1, 'a', null), (2, 'b', null), (3, 'c', null);
    insert into child values (1, 1, null); insert into late values (3); insert into coded values ('b');
    insert into node values (1, null, 'x'), (2, 1, 'y');";

fn filled() -> Machine<Versioned> {
    MIGRATIONS.set(vec![SCHEMA.into()]);
    let mut machine = Machine::new();
    machine.write(ROWS).unwrap();
    machine
}

/// A swap also runs the migrations on a new database, so these statements fail only beside `ROWS`.
#[test]
fn every_way_to_leave_an_orphan_is_refused() {
    for statement in [
        "insert into child values (2, (select max(9) from parent), null)",
        "insert into child select 2, 9, null from late",
        "insert into late values ((select max(9) from parent))",
        "insert into coded values ((select max(9) from parent))",
        "insert into child values (1, null, null) on conflict do update set parent = 9",
        "update child set parent = 9",
        "update coded set word = 'z'",
        "update parent set id = 9 where id = 1",
        "update parent set rowid = 9 where id = 3",
        "update parent set name = 'z' where id = 2",
        "update or replace parent set name = 'a' where id = 3",
        "update names set name = 'z'",
        "replace into parent values (9, 'a', null)",
        "replace into parent values (2, 'z', null)",
        "insert into parent values (9, 'a', null) on conflict (name) do update set id = 9",
        "delete from parent",
        "with one as (select 1) delete from parent where id in one",
        "insert into log values ('drop')",
        "insert into node values (3, null, 'x')",
        "update node set tag = 'x' where id = 2",
        "drop table parent",
    ] {
        MIGRATIONS.set(vec![SCHEMA.into(), statement.into()]);
        drop(Machine::<Versioned>::new());
        for before in ["", "update parent set note = 1; insert into parent (name) values ('d');"] {
            let error = swap(filled(), &[SCHEMA, &format!("{before} {statement}")]).err().unwrap_or_default();
            assert!(error.to_lowercase().starts_with("2.sql: foreign key"), "{before} {statement}: {error}");
        }
    }
}

#[test]
fn statement_that_concerns_no_key_reads_no_child() {
    // Reading the key of this child fails, which reveals the check.
    let unreadable = "pragma foreign_keys = off; create table trap (text); insert into trap values ('{');
        alter table trap add parent as (json(text)) references parent";
    let migrate = |statement: &str| {
        let mut machine = filled();
        import_after(&mut machine, unreadable);
        swap(machine, &[SCHEMA, statement]).map(drop)
    };
    for statement in [
        "update parent set note = 1 where id = 2",
        "insert into parent (name) values ('d')",
        "insert into parent (name) values ('d'), ('e')",
        "insert into parent (name) select note from parent",
        "insert into parent (name) values ('a') on conflict (name) do update set note = 1",
        "alter table parent add since; update parent set since = 1",
    ] {
        assert_eq!(migrate(statement), Ok(()), "{statement}");
    }
    assert!(migrate("update parent set id = 9 where id = 2").unwrap_err().contains("malformed JSON"));
}

#[test]
fn old_orphan_may_be_deleted_and_inserted_again() {
    let mut machine = filled();
    import_after(&mut machine, "pragma foreign_keys = off; insert into child values (2, 9, null)");
    swap(machine, &[SCHEMA, "delete from child where id = 2; insert into child select 3, 9, null from late"]).unwrap();
}
