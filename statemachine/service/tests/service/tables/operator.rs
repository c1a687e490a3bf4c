//! Tests the calls of the user `operator:sql`.

use serde_json::{Value, json};
use service::{Hosted, SessionId, sql::rusqlite::Connection};
use statemachine::StateMachine as _;

use crate::tables::{Library, Machine};

fn request(library: &mut Machine<Library>, call: Value) -> Result<Value, String> {
    library.operate(true, call.to_string().as_bytes())
}

fn stage(library: &mut Machine<Library>, id: &str, offset: usize, bytes: &[u8]) -> Result<Value, String> {
    let head = json!({ "$stage": { "id": id, "offset": offset } });
    library.operate(true, &[format!("{head}\n").as_bytes(), bytes].concat())
}

#[test]
fn script_answers_with_its_last_rows_and_all_its_changes() {
    let mut library = Machine::<Library>::new();
    let values = json!([null, i64::MAX, 1.0, "\"é", { "blob": "00ff" }, { "real": "-inf" }]);
    let answer = request(&mut library, json!({ "$sql": { "sql": "select ?, ?, ?, ?, ?, ?", "parameters": values } }));
    assert_eq!(answer.unwrap()["rows"], json!([values]));
    let sql = "insert into author (name) values (?), (?) returning name as n; delete from author where id = ?; -- end";
    let answer = request(&mut library, json!({ "$sql": { "sql": sql, "parameters": ["a", "b", 1], "limit": 1 } }));
    assert_eq!(answer, Ok(json!({ "columns": ["n"], "rows": [["a"]], "changes": 3, "is_cut": true })));
    assert_eq!(library.write("delete from author; selec"), Err(r#"{"error":"near \"selec\": syntax error"}"#.into()));
    assert!(library.operate(false, br#"{"$sql": {"sql": "delete from author"}}"#).unwrap_err().contains("read-only"));
    assert_eq!(library.rows("select name from author"), json!([["a"], ["b"]]));
    let of_client = library.0.request(SessionId::default(), br#"{"$sql": {"sql": "select 1"}}"#);
    assert!(of_client.reply().starts_with(br#"{"invalid":"there is no method"#));
}

#[test]
fn tables_are_listed_with_the_statements_that_do_not_fit() {
    let mut library = Machine::<Library>::new();
    let answer = library.operate(false, br#"{"$tables": {}}"#).unwrap();
    let names: Vec<_> = answer["tables"].as_array().unwrap().iter().map(|table| &table["name"]).collect();
    assert_eq!(names, ["author", "book", "history", "loan", "search", "shelf"]);
    assert_eq!((&answer["tables"][4]["kind"], &answer["tables"][5]["kind"]), (&json!("virtual"), &json!("view")));
    let since =
        json!({ "name": "since", "type": "TEXT", "not_null": false, "default": "current_timestamp", "key": false });
    assert_eq!(answer["tables"][3]["columns"][1], since);
    assert_eq!(answer["migrations"], json!(["001_books.sql", "002_authors.sql"]));
    let [count, column] = &answer["faults"].as_array().unwrap()[..] else { panic!("{}", answer["faults"]) };
    assert!(count["error"].as_str().unwrap().contains("has 2, but gets 1"));
    assert!(
        column["error"].as_str().unwrap().contains("titel")
            && column["at"].as_str().unwrap().contains("tables/mod.rs:")
    );
    assert!(Hosted::<Library>::interface().contains(r#""tables":{"migrations":["001_books.sql","002_authors.sql"]}"#));
}

#[test]
fn rows_are_imported_once_or_not_at_all() {
    let mut library = Machine::<Library>::new();
    let import = |id: &str, bytes: usize| {
        let (before, sql) = ("create table t (a unique, b)", "insert into t values (?, ?)");
        json!({ "$import_rows": { "id": id, "bytes": bytes, "before": before, "sql": sql } })
    };
    stage(&mut library, "bad", 0, b"[1,2]\n[1,3]\n").unwrap();
    let error = json!({ "error": { "row": 2, "message": "UNIQUE constraint failed: t.a" } });
    assert_eq!(request(&mut library, import("bad", 12)), Err(error.to_string()));
    for (offset, chunk) in [(0, "[1,2]\n[2"), (8, ",null]"), (8, ",null]")] {
        stage(&mut library, "good", offset, chunk.as_bytes()).unwrap();
    }
    assert!(stage(&mut library, "good", 15, b"x").is_err() && stage(&mut library, "other", 14, b"x").is_err());
    assert!(request(&mut library, import("good", 15)).unwrap_err().contains("missing"));
    for _ in 0..2 {
        assert_eq!(request(&mut library, import("good", 14)), Ok(json!({ "changes": 2 })));
    }
    assert_eq!(library.rows("select * from t"), json!([[1, 2], [2, null]]));
}

#[test]
fn file_replaces_rows_only_if_asked_to() {
    let import = |library: &mut Machine<Library>, id: &str, file: &[u8], replace: bool| {
        stage(library, id, 0, file).unwrap();
        request(
            library,
            json!({ "$import_file": { "id": id, "bytes": file.len(), "applied": null, "replace": replace } }),
        )
    };
    let (mut source, mut library) = (Machine::<Library>::new(), Machine::<Library>::new());
    source.write("insert into book values (5, 1, 'Odes')").unwrap();
    let file = source.file();
    assert!(import(&mut library, "a", &file[1..], false).unwrap_err().contains("no SQLite database"));
    import(&mut library, "b", &file, false).unwrap();
    assert_eq!(library.rows("select rowid from search('odes')"), json!([[5]]));
    assert!(import(&mut library, "c", &file, false).unwrap_err().contains("the table book has rows"));
    import(&mut library, "d", &file, true).unwrap();
    let rename = br#"{"run": [["alter table book rename title to heading"]]}"#;
    assert_eq!(source.0.request(SessionId::default(), rename).reply(), br#"{"ok":null}"#);
    assert!(import(&mut library, "e", &source.file(), true).unwrap_err().contains("doesn't fit the module"));
}

#[test]
fn rows_that_other_tables_would_lose_are_named_first() {
    let mut machine = crate::tables::migrations::first();
    machine
        .write("create table tag (parent references parent on delete set null); insert into tag values (1)")
        .unwrap();
    let mut write =
        |sql| machine.operate(true, json!({ "$sql": { "sql": sql, "refuse_losses": true } }).to_string().as_bytes());
    let both = "1 row of child, 1 value of tag.parent";
    for (sql, lost) in [
        ("delete from parent", "1 row of child"),
        ("drop table parent", both),
        ("replace into parent values (1, 'b')", both),
    ] {
        let error = json!({ "message": format!("foreign keys or triggers also remove {lost}") });
        assert_eq!(write(sql), Err(json!({ "error": error }).to_string()));
    }
    write("delete from parent where id = 2; drop table parent; drop table child; drop table tag").unwrap();
}

#[test]
fn vacuum_shrinks_the_file_and_keeps_the_rowids() {
    let mut machine = crate::tables::migrations::first();
    machine
        .write(&format!("create table t as {} select i, zeroblob(300) from n", crate::tables::numbers(2_000)))
        .unwrap();
    let before = machine.file().len();
    machine.write("delete from t where i % 10; vacuum").unwrap();
    assert!(machine.file().len() < before / 5);
    assert_eq!(machine.rows("select count(*) from t where rowid = i"), json!([[200]]));
}

#[test]
fn vacuum_keeps_all_rows_of_a_database_that_exceeds_the_cache() {
    let mut machine = Machine::<Library>::new();
    // The schema has several pages, the long texts have overflow pages, and the pages of all b-trees are interleaved.
    let column = "c".repeat(3_000);
    let wide = Vec::from_iter((0..20).map(|table| format!("create table wide{table} ({column}1, {column}2)")));
    machine.write(&wide.join(";")).unwrap();
    machine.write("create table dropped as select zeroblob(1000000) as bytes").unwrap();
    machine
        .write(&format!(
            "create table t (id integer primary key autoincrement, name text unique, body text);
             create index by_body on t (body) where id % 7 = 0;
             create table k (name text primary key, body text) without rowid;
             create virtual table words using fts5 (name);
             create view short as select id from t where length(body) < 100;
             create trigger copies after insert on t begin
               insert into k values (new.name, new.body); insert into words values (new.name);
             end;
             {} insert into t select i, 'n' || (i * 7919 % 1009), printf('%d%.*c', i, i * i % 9000, 'x') from n;
             delete from t where id % 3 = 0 or id < 200; delete from k where length(body) % 2;
             drop table dropped; analyze",
            crate::tables::numbers(1_000)
        ))
        .unwrap();
    let tables = ["t", "k", "words", "short", "sqlite_sequence"];
    let content = |machine: &mut Machine<Library>| tables.map(|table| machine.rows(&format!("select * from {table}")));
    // After a swap, long runs of free pages have no memory.
    let mut machine = machine.swap::<Library>().unwrap();
    let (before, bytes) = (content(&mut machine), machine.file().len());
    machine.write("vacuum").unwrap();
    assert!(content(&mut machine) == before && machine.file().len() < bytes * 3 / 4);
    assert_eq!(machine.rows("pragma integrity_check"), json!([["ok"]]));
}

#[test]
fn vacuum_copies_two_equal_indexes() {
    let mut machine = Machine::<Library>::new();
    let create = "create table t (name); create index one on t (name); create index two on t (name)";
    let fill = "insert into t select printf('%d%.500c', i, 'x') from n";
    machine.write(&format!("{create}; {} {fill}", crate::tables::numbers(3_000))).unwrap();
    machine.write("vacuum").unwrap();
    assert_eq!(machine.rows("select count(*) from t"), json!([[3_000]]));
    assert_eq!(machine.rows("pragma integrity_check"), json!([["ok"]]));
}

#[test]
fn import_in_steps_gives_no_id_that_a_request_has_got_meanwhile() {
    for replace in [false, true] {
        let mut library = Machine::<Library>::new();
        library.write("create table t (id integer primary key autoincrement, a)").unwrap();
        stage(&mut library, "a", 0, b"[1]\n[2]\n").unwrap();
        let import =
            json!({ "id": "a", "bytes": 8, "sql": "insert into t (a) values (?)", "replace": replace, "rows": 9 });
        while request(&mut library, json!({ "$import_step": import })).unwrap()["rows"] != 2 {}
        library.write("insert into t (a) values ('own')").unwrap();
        let ended = request(&mut library, json!({ "$import_rows": import }));
        assert_eq!(ended.is_err_and(|error| error.contains("needs_one_request")), replace);
        assert_eq!(
            library.rows("select min(id), a, count(*) from t"),
            json!([[1, "own", if replace { 1 } else { 3 }]])
        );
    }
}

#[test]
fn script_has_the_foreign_keys_and_the_transactions_of_plain_sqlite() {
    let schema = "create table a (id integer primary key); create table b (id references a on delete cascade);
                  insert into a values (1), (2); insert into b values (1), (2)";
    let renew = |id| format!("delete from a where id = {id}; insert into a values ({id});");
    let (one, two) = (renew(1), renew(2));
    let offs = ["= off", "= \"OFF\"", "= 'no'", "(0)", "= [false]", "= +0"]
        .map(|off| format!("pragma foreign_keys {off}; {one}"));
    for script in offs.into_iter().chain([
        format!("pragma main.foreign_keys = 0; {one} pragma foreign_keys = \"on\"; {two}"),
        format!("{one} pragma foreign_keys = off; {two}"),
        format!("pragma foreign_keys = off; begin; pragma foreign_keys = on; {one} commit; {two}"),
        format!("savepoint s; savepoint t; {one} rollback to S; {two} release s"),
        format!("begin; savepoint s; {one} end transaction"),
        format!("begin; {one}"),
        format!("begin; savepoint s; {one} release s"),
        format!("savepoint s; savepoint t; {one} release t"),
    ]) {
        let (mut machine, plain) = (crate::tables::migrations::first(), Connection::open_in_memory().unwrap());
        machine.write(schema).unwrap();
        plain.execute_batch(&format!("pragma foreign_keys = on; {schema}; {script}")).unwrap();
        assert_eq!(machine.write(&script).is_ok(), plain.is_autocommit(), "{script}");
        plain.execute_batch(if plain.is_autocommit() { "" } else { "rollback" }).unwrap();
        let left = "select total(id) from b";
        assert_eq!(
            machine.rows(left),
            json!([[plain.query_row(left, [], |row| row.get::<_, f64>(0)).unwrap()]]),
            "{script}"
        );
        assert!(machine.write("insert into b values (7)").unwrap_err().contains("FOREIGN KEY"), "{script}");
    }
}
