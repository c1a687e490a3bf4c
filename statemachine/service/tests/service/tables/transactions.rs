//! Tests that each call is one transaction, which statements can't escape.

use std::time::Duration;

use serde_json::json;
use service::{SessionId, sql, testing::Harness};

use crate::tables::{Library, LibraryCalls as _, numbers, texts};

const ADD: &str = "insert into book (author, title) values (1, 'Odes')";

fn titles(library: &Harness<Library>) -> Vec<String> {
    library.with_tables(|| sql!("select title from book order by id").fetch_all()).unwrap()
}

/// Runs statements whose errors the method handles, and returns why the request was refused anyway.
fn refusal(library: &mut Harness<Library>, statements: &[&str]) -> String {
    let request = json!({ "try_all": [statements] }).to_string();
    library.call::<Vec<String>>(SessionId::default(), &request).unwrap_err().to_string()
}

#[test]
fn error_undoes_a_request_or_timer_and_harnesses_are_separate() {
    let (mut library, mut other) = (Harness::<Library>::new(), Harness::<Library>::new());
    assert_eq!((library.add(None, "Iliad"), other.add(None, "Edda")), (Ok(1), Ok(1)));
    let failing = texts(&[ADD, "insert into book (author, title) values (7, 'x')"]);
    assert_eq!(library.run(None, failing.clone()).unwrap_err().to_string(), "FOREIGN KEY constraint failed");
    library.run_later(None, failing);
    library.run_later(None, texts(&[ADD]));
    library.advance(Duration::from_secs(2));
    assert_eq!((titles(&library), titles(&other)), (texts(&["Iliad", "Odes"]), texts(&["Edda"])));
}

#[test]
fn handled_error_leaves_no_half_statement() {
    let mut library = Harness::<Library>::new();
    let statements = [
        ADD,
        "insert into book (author, title) values (1, 'half'), (1, '')",
        "insert into book (author, title) values (1, 'half'), (1, null)",
        "insert into book (author, title) values (1, 'half'), (9, 'x')",
        "insert into author (name) values ('half'), ('Anonymous')",
        ADD,
    ];
    assert_eq!(library.try_all(None, texts(&statements)), ["Check", "NotNull", "ForeignKey", "Unique"]);
    assert_eq!(titles(&library), ["Odes", "Odes"]);
    assert_eq!(library.read(None, "select count(*) from author"), Ok(vec![json!(1)]));
    assert_eq!(library.read(None, "select count(*) from search('half')"), Ok(vec![json!(0)]));
}

#[test]
fn value_of_a_wrong_type_leaves_no_half_statement() {
    let mut library = Harness::<Library>::new();
    library.run(None, texts(&["create table typed (n int) strict"])).unwrap();
    assert_eq!(library.try_all(None, texts(&["insert into typed values (1), ('x')"])), ["Other"]);
    assert_eq!(library.read(None, "select * from typed"), Ok(vec![]));
}

#[test]
fn request_is_refused_if_its_transaction_cannot_go_on() {
    let mut library = Harness::<Library>::new();
    assert!(refusal(&mut library, &[ADD, "insert into loan (book) values (9)"]).contains("FOREIGN KEY"));
    let rolling_back = "insert or rollback into author (name) values ('Anonymous')";
    assert!(refusal(&mut library, &[ADD, rolling_back, ADD]).contains("UNIQUE"));
    assert_eq!(titles(&library), texts(&[]));
}

#[test]
fn small_statement_is_undone_after_large_ones_but_a_large_one_refuses_the_request() {
    let mut library = Harness::<Library>::new();
    let create = "create table big (id integer primary key, n check (n < 2), filler)";
    let fill = format!("{} insert into big select i, i = 600, zeroblob(3000) from n", numbers(600));
    library.run(None, texts(&[create, &fill])).unwrap();
    assert!(refusal(&mut library, &["update big set n = n + 1"]).contains("CHECK constraint failed"));
    let statements = ["update big set n = -1 where id < 500", "update big set n = n + 1 where id > 550"];
    assert_eq!(library.try_all(None, texts(&statements)), ["Check"]);
    assert_eq!(library.read(None, "select sum(n) from big"), Ok(vec![json!(-498)]));
    assert_eq!(library.read(None, "pragma integrity_check"), Ok(vec![json!("ok")]));
}

#[test]
fn queries_cannot_write() {
    let mut library = Harness::<Library>::new();
    for statement in [ADD, "create table t (a)", "pragma user_version = 3"] {
        assert!(library.read(None, statement).unwrap_err().to_string().contains("read-only"), "{statement}");
        assert!(library.read_directly(None, statement).unwrap_err().to_string().contains("read-only"), "{statement}");
        for query in [json!({ "read": [statement] }), json!({ "read_directly": [statement] })] {
            let as_request = library.call::<serde_json::Value>(service::SessionId::default(), &query.to_string());
            assert!(as_request.unwrap_err().to_string().contains("read-only"), "{query}");
        }
    }
    assert_eq!(titles(&library), texts(&[]));
}

#[test]
fn statements_that_would_break_the_framework_are_denied() {
    let mut library = Harness::<Library>::new();
    let denied = [
        ("begin", "one transaction"),
        ("commit", "one transaction"),
        ("savepoint a", "one transaction"),
        ("attach ':memory:' as other", "one database"),
        ("attach 'a' || 'b' as other", "one database"),
        ("vacuum", "VACUUM"),
        ("create temp table t (a)", "temporary"),
        ("create view temp.v as select 1", "temporary"),
        ("create virtual table temp.f using fts5 (a)", "temporary"),
        ("create temp trigger t after insert on book begin select 1; end", "temporary"),
        ("create trigger temp.t after insert on main.book begin select 1; end", "temporary"),
        ("pragma Journal_Mode = off", "fixed"),
        ("pragma foreign_keys = off", "fixed"),
        ("pragma optimize", "analyze"),
        ("delete from RSM_migrations", "only be read"),
        ("drop table rsm_migrations", "only be read"),
        ("delete from search_data", "may not be modified"),
    ];
    for (statement, reason) in denied {
        for error in [library.run(None, texts(&[statement])), library.run_directly(None, statement)] {
            let error = error.expect_err(statement).to_string();
            assert!(error.contains(reason), "{statement}: {error}");
        }
    }
}

#[test]
fn counters_of_the_connection_begin_anew_with_each_call() {
    let mut library = Harness::<Library>::new();
    let counters = "json_array(last_insert_rowid(), changes(), total_changes())";
    let note = format!("insert into history values ({counters})");
    library.run(None, texts(&["insert into author (name) values ('a'), ('b')", &note])).unwrap();
    assert_eq!(library.read(None, "select line from history"), Ok(vec![json!([3, 2, 2])]));
    assert_eq!(library.read(None, format!("select {counters}")), Ok(vec![json!([0, 0, 0])]));
}

#[test]
fn running_statement_can_run_again() {
    let library = Harness::<Library>::new();
    let (numbers, mut pairs) = (|| sql!("values (1), (2)"), Vec::new());
    let visit = |outer: u8| numbers().for_each(|inner: u8| pairs.push((outer, inner))).unwrap();
    library.with_tables(|| numbers().for_each(visit)).unwrap();
    assert_eq!(pairs, [(1, 1), (1, 2), (2, 1), (2, 2)]);
}

#[test]
fn foreign_keys_are_deferred_by_the_first_statement_too() {
    let statements =
        ["pragma defer_foreign_keys = on", "insert into book values (1, 5, 'a')", "insert into author values (5, 'b')"];
    assert_eq!(Harness::<Library>::new().run(None, texts(&statements)), Ok(()));
}
