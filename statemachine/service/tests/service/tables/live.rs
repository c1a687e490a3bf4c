//! Tests that live queries follow the tables. The harness panics if the answer to a watched query changes unannounced.

use std::{
    cell::Cell,
    panic::{AssertUnwindSafe, catch_unwind},
};

use serde::{Deserialize, Serialize};
use serde_json::json;
use service::{SessionId, depends_on, service, sql, testing::Harness};

use crate::tables::{Library, LibraryCalls as _, Machine, texts};

#[test]
fn watchers_miss_no_change() {
    let mut library = Machine::<Library>::new();
    library.write("create table counter (id integer primary key autoincrement)").unwrap();
    let reads = [
        "select * from shelf",
        "select count(*) from book",
        "select name from author join book using (id)",
        "select * from history",
        "select title from search('odes')",
        "select count(*) from search_docsize",
        "select * from sqlite_sequence",
        "select count(*) from sqlite_schema",
        "select * from pragma_user_version",
        "select unixepoch('subsec')",
    ];
    let run = |statement: &str| json!({ "run": [[statement]] });
    let requests = [
        run("insert into book (author, title) values (1, 'Odes')"),
        run("update book set title = 'Odes II'"),
        run("update book set title = 'Odes'"),
        run("insert into counter default values"),
        json!({ "set_motto": ["Read"] }),
        run("replace into author values (1, 'Horace')"),
        json!({ "run_directly": ["insert into book (author, title) values (1, 'Odes')"] }),
        run("create trigger noted after update on author begin insert into history values (new.name); end"),
        run("update author set name = 'Ovid'"),
        run("pragma user_version = 2"),
    ];
    let queries = reads.iter().map(|read| json!({ "read": [read] })).chain([json!("poster")]);
    for query in queries {
        let answer = library.0.query(SessionId::default(), query.to_string().as_bytes());
        assert!(answer.reply().starts_with(b"{\"ok\""), "{query}");
    }
    for request in requests {
        let answer = library.0.request(SessionId::default(), request.to_string().as_bytes());
        assert_eq!(answer.reply(), b"{\"ok\":null}", "{request}");
    }
    library.write("delete from author").unwrap();
}

thread_local! {
    /// Changes the answers of `Probe` without any announcement.
    static DRIFT: Cell<u32> = const { Cell::new(0) };
}

#[derive(Default, Serialize, Deserialize)]
struct Probe {
    field: u32,
}

#[service(app = "probe", schema = 1, tables = "tests/migrations/library")]
impl Probe {
    fn write(&mut self, statement: String) -> sql::Result<u64> {
        DRIFT.set(DRIFT.get() + 1);
        sql::query(&statement).execute()
    }

    fn plain(&self, statement: String) -> sql::Result<u32> {
        sql::query(&statement).execute().map(|_| DRIFT.get())
    }

    fn with_field(&self, statement: String) -> sql::Result<u32> {
        self.plain(statement)
    }

    fn with_named_field(&self, statement: String) -> sql::Result<u32> {
        depends_on("field");
        self.plain(statement)
    }
}

/// Whether a node would skip a query after this write. The harness then finds that the answer has drifted.
fn is_skipped(method: &str, read: &str, write: &str) -> bool {
    let mut probe = Harness::<Probe>::new();
    probe.query::<u32>(&json!({ method: [read] }).to_string()).unwrap();
    catch_unwind(AssertUnwindSafe(|| probe.write(None, write).unwrap())).is_err()
}

/// Only the SQLite of modules reports keys, so `replicator/tools/cli/tests/live_tables` tests which writes are skipped.
#[test]
fn query_of_tables_skips_requests_that_write_no_table() {
    let (other, book) = ("select * from history", "update book set title = 'x'");
    for read in ["select * from shelf", "select * from search('a')", "select * from book, json_each('[]')"] {
        assert!(is_skipped("plain", read, other) && !is_skipped("plain", read, book), "{read}");
    }
    assert!(!is_skipped("plain", "select date()", other));
    assert!(!is_skipped("with_field", "select * from book", other));
    assert!(is_skipped("with_named_field", "select * from book", other));
    assert!(!is_skipped("with_named_field", "select * from book", book));
}

#[test]
fn many_statements_of_run_time_work_beside_known_ones() {
    let mut library = Harness::<Library>::new();
    let statements: Vec<String> = (0..250).map(|line| format!("insert into history values ({line})")).collect();
    library.run(None, statements).unwrap();
    library.run(None, texts(&["delete from history where line != '249'"])).unwrap();
    assert_eq!(
        (library.add(None, "Odes"), library.read(None, "select * from history")),
        (Ok(1), Ok(vec![json!("249")]))
    );
}
