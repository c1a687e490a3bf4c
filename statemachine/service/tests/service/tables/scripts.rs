//! Tests the rules of `sqlite3` that migrations share with operators' scripts.

use serde_json::json;
use service::sql::rusqlite::Connection;

use crate::tables::{
    migrations::{FIRST, first, refusal, risks, swap},
    numbers,
};

#[test]
fn migration_and_script_cascade_where_plain_sqlite_does() {
    let renew = "delete from parent where id = 1; insert into parent values (1, 'b');";
    for script in [
        "ON DO",
        "ON OFF DO",
        "begin; ON DO commit",
        "ON begin; OFF DO commit",
        "ON begin; commit; OFF DO",
        "savepoint s; ON release s; DO",
    ] {
        let script = script
            .replace("ON", "pragma foreign_keys = on;")
            .replace("OFF", "pragma foreign_keys = 0;")
            .replace("DO", renew);
        let (plain, mut written, count) =
            (Connection::open_in_memory().unwrap(), first(), "select count(*) from child");
        let rows = "insert into parent values (1, 'a'); insert into child values (1);";
        plain.execute_batch(&format!("{FIRST} {rows} pragma foreign_keys = off; {script}")).unwrap();
        let expected = json!([[plain.query_row(count, [], |row| row.get::<_, i64>(0)).unwrap()]]);
        written.write(&format!("pragma foreign_keys = off; {script}")).unwrap();
        assert_eq!(written.rows(count), expected, "{script}");
        // The second file begins without keys again.
        assert_eq!(swap(first(), &[FIRST, &script, renew]).unwrap().rows(count), expected, "{script}");
    }
}

#[test]
fn skipped_cascade_is_named_unless_the_file_has_chosen() {
    let renew = "delete from parent; insert into parent values (1, 'b')";
    for (file, is_named) in [
        (renew, true),
        (&format!("{renew}; pragma foreign_keys = off"), true),
        (&format!("begin; pragma foreign_keys = on; {renew}; commit"), true),
        (&format!("pragma foreign_keys = on; {renew}"), false),
        ("replace into parent values (1, 'b')", true),
        (&format!("pragma foreign_keys = off; {renew}"), false),
        (&format!("delete from child; {renew}"), false),
        ("update parent set name = 'b'; delete from parent where id = 9", false),
    ] {
        let risk = risks(&mut swap(first(), &[FIRST, file]).unwrap());
        assert_eq!(risk.starts_with("2.sql:1 doesn't cascade to child"), is_named, "{file}: {risk}");
    }
}

#[test]
fn second_rebuild_in_a_file_of_drizzle_keeps_the_children() {
    let file = "PRAGMA foreign_keys=OFF; PRAGMA foreign_keys=ON; create table new (id integer primary key, name text);
        insert into new select * from parent; drop table parent; alter table new rename to parent;";
    let file = file.replace(';', ";--> statement-breakpoint\n");
    assert_eq!(swap(first(), &[FIRST, &file]).unwrap().rows("select count(*) from child"), json!([[1]]));
}

#[test]
fn orphan_is_blamed_on_its_migration_unless_a_later_one_mends_it() {
    let (rename, delete) = ("update parent set name = 'b'", "delete from parent");
    assert!(refusal(first(), &[FIRST, rename, delete, rename]).starts_with("3.sql: FOREIGN KEY"));
    swap(first(), &[FIRST, delete, "delete from child"]).unwrap();
}

#[test]
fn migration_takes_texts_in_double_quotes_and_names_them() {
    let texts = r#"insert into parent select "id" + 2, iif(id = 1, "x", "y") from parent where name = "a""#;
    assert_eq!(
        swap(first(), &[FIRST, texts]).unwrap().rows("select name from parent where id > 2"),
        json!([["x"], ["y"]])
    );
    for misspelt in [
        r#"create table t as select "id", "nme" from parent"#,
        r#"create table t as select coalesce("nme", 0) from parent"#,
        r#"update parent set name = (select "nme" from child)"#,
        r#"create table t as select lower("nme") from parent"#,
        r#"delete from child where "nme" is not null"#,
        r#"create index i on parent (name) where "nme" is null"#,
        r#"create index i on parent ("nme")"#,
        r#"create table t (name check ("nme" != ''))"#,
        r#"create table t (name, g as (lower("nme")))"#,
        r#"alter table parent add g as (lower("nme")); alter table parent rename name to n"#,
        r#"alter table main."parent" add column g check (parent.id or "nme" != '') -- a note"#,
    ] {
        let risk = risks(&mut swap(first(), &[FIRST, misspelt]).unwrap());
        assert!(risk.starts_with("2.sql") && risk.contains(r#""nme" (line 1)"#), "{misspelt}: {risk}");
        assert!(risk.contains("At most one word of each statement"), "{risk}");
    }
    let right = r#"alter table "parent" add "g" default "x" check ("g" != "name"); create index i on parent ("g")"#;
    assert_eq!(risks(&mut swap(first(), &[FIRST, right]).unwrap()), "");
    assert_eq!(risks(&mut swap(first(), &[FIRST, r#"update "parent" set "name" = lower("name")"#]).unwrap()), "");
    assert!(first().write(r#"delete from parent where "nme" != 'a'"#).unwrap_err().contains("no such column"));
}

#[test]
fn view_or_trigger_that_fails_at_each_use_is_named_once() {
    let view = r#"create view v as select * from parent where name = "x""#;
    for file in [
        view,
        r#"create trigger t after update of name on parent begin select "x"; end"#,
        r#"create view v as select 1; create trigger t instead of delete on v begin select "x"; end"#,
    ] {
        let mut machine = swap(first(), &[FIRST, file]).unwrap();
        assert!(risks(&mut machine).contains(r#"will fail in a view or trigger: no such column: "x""#), "{file}");
        assert_eq!(risks(&mut swap(machine, &[FIRST, file, "alter table parent add b"]).unwrap()), "");
        assert_eq!(risks(&mut swap(first(), &[FIRST, &file.replace('"', "'")]).unwrap()), "");
    }
    assert_eq!(risks(&mut swap(first(), &[FIRST, view, "drop view v"]).unwrap()), "");
}

#[test]
fn output_of_dot_schema_is_a_migration() {
    let schema = "CREATE TABLE t (id integer primary key autoincrement); CREATE TABLE sqlite_sequence(name,seq);
        CREATE TABLE sqlite_stat1(tbl,idx,stat); CREATE VIRTUAL TABLE f using fts5 (a);
        CREATE TABLE IF NOT EXISTS 'f_data'(id INTEGER PRIMARY KEY, block BLOB); CREATE TABLE 'f_config'(k, v);";
    swap(first(), &[FIRST, schema]).unwrap().write("insert into t default values; insert into f values ('a')").unwrap();
}

#[test]
fn savepoint_undoes_more_than_the_ordinary_journal_holds() {
    let (mut machine, undone) = (first(), "savepoint s; update parent set name = 'b'; rollback to s; release s");
    machine.write(&format!("{} insert into parent select i + 2, zeroblob(3000) from n", numbers(600))).unwrap();
    machine.write(undone).unwrap();
    assert_eq!(
        swap(machine, &[FIRST, undone]).unwrap().rows("select sum(length(name)) from parent"),
        json!([[1_800_002]])
    );
}
