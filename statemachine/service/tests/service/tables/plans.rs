//! Tests that statements get the plans that SQLite would give them elsewhere.

use serde_json::json;
use service::{SessionId, sql, sql::rusqlite::StatementStatus, testing::Harness};

use crate::tables::{
    Library, LibraryCalls as _,
    migrations::{STATEMENT, first},
    numbers,
};

#[test]
fn parameters_use_indexes_and_a_limit_needs_no_new_plan() {
    let mut library = Harness::<Library>::new();
    let create = "create table t (a text collate nocase, b); create index by_a on t (a); create index few on t (a) where b = '7'";
    library
        .run_directly(None, format!("{create}; {} insert into t select 'n' || i, '' || i from n", numbers(50)))
        .unwrap();
    for (rest, value, counter) in [
        ("where a like ?", "n7%", StatementStatus::FullscanStep),
        ("where b = ?", "7", StatementStatus::FullscanStep),
        ("limit ?", "1", StatementStatus::RePrepare),
    ] {
        let select = format!("select a from t {rest}");
        library.with_tables(|| {
            assert_eq!(sql::query(&select).bind(value).fetch_all::<String>().unwrap().len(), 1);
            assert_eq!(sql::with_statement(&select, |statement| Ok(statement.get_status(counter))), Ok(0), "{select}");
        });
    }
}

#[test]
fn statistics_follow_a_table_that_requests_fill() {
    let (mut machine, fill) =
        (first(), json!({ "run": [format!("{} insert into child select 1 from n", numbers(64))] }));
    (0..300).for_each(|_| drop(machine.0.request(SessionId::default(), fill.to_string().as_bytes())));
    assert_eq!(machine.rows("select tbl, stat * 8 > 300 * 64 from sqlite_stat1"), json!([["child", 1]]));
    machine.write("delete from child where rowid > 200").unwrap();
    machine.write("delete from child where rowid > 2").unwrap();
    assert_eq!(machine.rows("select stat from sqlite_stat1"), json!([["200"]]));
}

#[test]
fn statements_that_read_a_whole_table_are_named() {
    for (statement, tables) in [
        ("select id from parent as p where name = ?", json!(["parent"])),
        ("delete from parent where id = ?", json!(["child"])),
        ("select id from parent order by name limit 3", json!(["parent"])),
        ("select id from parent order by id desc limit 3", json!(null)),
        ("select name from parent where id in (select value from json_each(?))", json!(null)),
        ("select max(name) from parent", json!(["parent"])),
        ("select max(id) from parent", json!(null)),
        ("select max(id) from parent where name = ?", json!(["parent"])),
        ("select name from parent where id = (select min(id) from parent)", json!(null)),
        ("select count(*) from parent limit 1", json!(["parent"])),
        ("select sum(id) from parent limit 1", json!(["parent"])),
        ("select id, (select parent from child limit 1) from parent", json!(["parent"])),
        ("select id from parent where name = ? limit 1", json!(["parent"])),
        ("select p.id from parent p, json_each(p.name) where value = ? limit 9", json!(["parent"])),
        ("select (select name from parent where id = parent) from child limit 9", json!(null)),
        ("select count(*) from (select 1 from parent, json_each(name) where value = ? limit 9)", json!(["parent"])),
        ("select name from child join parent on id = parent limit ?", json!(null)),
        ("insert into parent values (?, ?)", json!(null)),
    ] {
        STATEMENT.set(Some(statement));
        assert_eq!(first().operate(false, br#"{"$tables": {}}"#).unwrap()["scans"][0]["tables"], tables, "{statement}");
    }
}
