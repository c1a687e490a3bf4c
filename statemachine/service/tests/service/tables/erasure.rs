//! Tests that an erasure leaves nothing of deleted rows in the database, and all of the others.

use std::{env, fs, process, thread};

use serde_json::json;
use service::{Service, SessionId, sql::rusqlite::Connection};

use crate::tables::{Library, Machine, numbers};

fn has(library: &mut Machine<Library>, bytes: &[u8]) -> bool {
    library.file().windows(bytes.len()).any(|window| window[0] == bytes[0] && window == bytes)
}

/// Erases, and checks that the database is sound, and that `query` has the same result as before.
fn erase(mut library: Machine<Library>, query: &str) -> Machine<Library> {
    let before = library.rows(query);
    library = Machine(library.0.erase().unwrap());
    assert_eq!(library.rows("pragma integrity_check"), json!([["ok"]]));
    assert!(library.rows(query) == before, "{query}");
    library
}

#[test]
fn undone_statement_leaves_nothing_in_free_pages_or_after_long_rows() {
    let mut library = Machine::<Library>::new();
    let fill = |word: &str, count: u32| {
        let text = format!("i || replace(hex(zeroblob(abs(random() % 1500))), '00', '{word}')");
        format!("{} insert into note select 1, {text} from n", numbers(count))
    };
    library.write("create table note (author references author, text); create index by_text on note (text)").unwrap();
    library.write(&format!("{}; delete from note", fill("filler", 60))).unwrap();
    for count in [1, 3, 8, 20] {
        library.write(&fill("secret", count)).unwrap();
        let copy = "insert into note select 7, text from note where text like '%secret%'";
        let call = json!({ "try_all": { "statements": [copy, fill("public", count / 2 + 1)] } });
        let outcome = library.0.request(SessionId::default(), call.to_string().as_bytes());
        assert_eq!(outcome.reply(), br#"{"ok":["ForeignKey"]}"#);
        library.write("delete from note where text like '%secret%'").unwrap();
        assert!(has(&mut library, b"public") && !has(&mut library, b"secret"), "{count}");
        library = erase(library, "select * from note");
    }
}

#[test]
fn full_text_indexes_of_all_kinds_lose_deleted_words() {
    const BY_ROWID: &str = "delete from f where rowid in (select id from gone)";
    const BY_TEXT: &str = "insert into f (f, rowid, text) select 'delete', id, text from gone";
    const INSECURE: &str = "insert into f (f, rank) values ('secure-delete', 0)";
    const MERGE_ALL: &str = "insert into f (f) values ('optimize')";
    const MERGE_SOME: &str = "insert into f (f, rank) values ('merge', -3)";
    let kinds = [
        ("detail = full", MERGE_ALL, BY_ROWID),
        ("detail = none, prefix = 9", INSECURE, BY_ROWID),
        ("content = note, content_rowid = id", INSECURE, BY_TEXT),
        ("content = '', columnsize = 0", MERGE_SOME, BY_TEXT),
        ("content = '', contentless_delete = 1", MERGE_ALL, BY_ROWID),
        ("content = '', contentless_delete = 1", MERGE_SOME, BY_ROWID),
    ];
    for (options, preparation, deletion) in kinds {
        let mut library = Machine::<Library>::new();
        // Each secret word follows a similar one, so the keys of pages are long. Public words keep these pages alive.
        let text = "format('%03d%s%d%.*c all', i / 6, iif(i % 6 < 2, 'secret', 'visible'), i % 6, i % 11, 'x')";
        let create = format!(
            "create table note (id integer primary key, text); {} insert into note select i, {text} from n;
             create view gone as select * from note where text like '%secret%';
             create virtual table f using fts5 (text, {options});
             insert into f (f, rank) values ('pgsz', 64), ('deletemerge', 0)",
            numbers(600)
        );
        library.write(&create).unwrap();
        for part in 0..3 {
            library.write(&format!("insert into f (rowid, text) select * from note where id % 3 = {part}")).unwrap();
        }
        library.write(preparation).unwrap();
        library.write(&format!("{deletion}; delete from note where id in (select id from gone)")).unwrap();
        library.write("drop view gone; create virtual table words using fts5vocab (f, instance)").unwrap();
        let is_secure = preparation != INSECURE && !options.contains("contentless_delete");
        assert_eq!(has(&mut library, b"secret"), !is_secure, "{options}, before the erasure");
        for _ in 0..2 {
            library = erase(library, "select * from words");
            assert!(!has(&mut library, b"secret"), "{options}");
            assert_eq!(library.rows("select count(*) from note, f(note.text) where f.rowid = id"), json!([[400]]));
        }
        library.write(&format!("create view gone as select * from note; {deletion}; delete from note")).unwrap();
        assert_eq!(library.rows("select count(*) from words"), json!([[0]]), "{options}");
        assert!(!has(&mut erase(library, "select * from words"), b"visible"), "{options}");
    }
}

#[test]
fn rewritten_index_reuses_its_pages() {
    let mut library = Machine::<Library>::new();
    let fill = format!("{} insert into f select hex(randomblob(250)) from n", numbers(4_000));
    library.write(&format!("create virtual table f using fts5 (text, content = ''); {fill}")).unwrap();
    let before = library.file().len();
    let after = erase(library, "select rowid from f('a*')").file().len();
    assert!(after < before + before / 5, "from {before} to {after}");
}

#[test]
fn r_trees_lose_deleted_coordinates() {
    let kinds = [
        ("rtree (id, a, b, +name)", "x, x, 'n'", 7_654_321_f32.to_be_bytes()),
        ("rtree_i32 (id, a, b, c, d)", "i, i, x, x", 7_654_321_i32.to_be_bytes()),
    ];
    for (kind, values, coordinate) in kinds {
        let mut library = Machine::<Library>::new();
        let rows = format!("select i, {values} from (select i, iif(i % 3, i, 7654321) as x from n)");
        library.write(&format!("create virtual table r using {kind}; {} insert into r {rows}", numbers(300))).unwrap();
        library.write("delete from r where id % 3 = 0").unwrap();
        library.write(&format!("insert into r select i, {values} from (select 0 as i, 7654321 as x)")).unwrap();
        library.write("delete from r where id = 0").unwrap();
        assert!(has(&mut library, &coordinate), "{kind}");
        assert!(!has(&mut erase(library, "select *, rtreecheck('r') from r"), &coordinate), "{kind}");
    }
}

#[test]
fn interior_pages_lose_deleted_rowids() {
    // As a key, this rowid ends with the bytes below.
    const SECRET: i64 = (0x55 << 21) | (0x66 << 14) | (0x77 << 7) | 0x11;
    const BYTES: &[u8] = b"\xd5\xe6\xf7\x11";
    for kept in [-5, 0, 3, SECRET - 1] {
        let mut library = Machine::<Library>::new();
        let insert = |id: i64| format!("insert into t values ({id}, zeroblob(1800));");
        let rows = [kept, SECRET, SECRET + 1, i64::MAX - 9, i64::MAX].map(insert).concat();
        library.write(&format!("create table t (id integer primary key, a); {rows}")).unwrap();
        library.write(&format!("delete from t where id in ({SECRET}, {})", i64::MAX - 9)).unwrap();
        assert!(has(&mut library, BYTES), "{kept}");
        library = erase(library, "select id, (select count(*) from t as u where u.id = t.id) from t");
        assert!(!has(&mut library, BYTES), "{kept}");
        let more = format!("{} insert or ignore into t select i - 20, zeroblob(1800) from n", numbers(40));
        library.write(&format!("{} {more}", insert(SECRET))).unwrap();
        erase(library, "select id from t");
    }
}

#[test]
fn statistics_lose_their_samples() {
    let mut library = Machine::<Library>::new();
    // The SQLite of native tests takes samples, like many that write the files of imports.
    library.write("create table t (a unique); insert into t values ('secret'); analyze; delete from t").unwrap();
    assert!(has(&mut library, b"secret"));
    assert!(!has(&mut erase(library, "select * from sqlite_stat1"), b"secret"));
}

/// Runs `script` on the database in an SQLite that has FTS3 and FTS4, and imports the result.
pub(crate) fn import_after<S: Service>(machine: &mut Machine<S>, script: &str) {
    let path = env::temp_dir().join(format!("tables-{}-{:?}.db", process::id(), thread::current().id()));
    fs::write(&path, machine.file()).unwrap();
    let result = Connection::open(&path).unwrap().execute_batch(&format!("pragma synchronous = off; {script}"));
    let file = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();
    result.unwrap();
    let stage = json!({ "$stage": { "id": script, "offset": 0 } });
    machine.operate(true, &[format!("{stage}\n").as_bytes(), &file].concat()).unwrap();
    let import = json!({ "$import_file": { "id": script, "bytes": file.len(), "replace": true } });
    machine.operate(true, import.to_string().as_bytes()).unwrap();
}

#[test]
fn imported_indexes_lose_the_words_of_deleted_content() {
    for (kind, content) in [
        ("fts3 (text, content='')", "old_content"),
        ("\"FTS4\" (text, content)", "old_content"),
        ("fts4 (text, CONTENT=[Note])", "note"),
    ] {
        let mut library = Machine::<Library>::new();
        let create = format!(
            "create table note (text); create virtual table Old using {kind};
             insert into old (docid, text) values (1, 'secret'), (2, 'visible')"
        );
        import_after(&mut library, &create);
        library
            .write(&format!("insert into note values (''), ('visible'); delete from {content} where rowid = 1"))
            .unwrap();
        assert!(has(&mut library, b"secret"), "{kind}");
        library = erase(library, &format!("select * from {content}"));
        assert!(!has(&mut library, b"secret"), "{kind}");
        let search = "create table found as select docid from old where old match 'visible'";
        import_after(&mut library, &format!("insert into old (old) values ('rebuild'); {search}"));
        assert_eq!(library.rows("select * from found"), json!([[2]]), "{kind}");
    }
}

#[test]
fn imported_tables_keep_their_text_until_they_are_dropped() {
    const OTHER: &str = r#"create table "o""ld_content" (text)"#;
    for (kind, other) in [
        ("fts3 (text)", ""),
        ("'FTS4' (text)", ""),
        ("fts4 (text, content='')", OTHER),
        ("fts4 (text, content=)", OTHER),
        (r#"fts4 (text, content=[o"ld_content])"#, &format!("{OTHER}; insert into [o\"ld_content] values ('visible')")),
    ] {
        let mut library = Machine::<Library>::new();
        import_after(&mut library, &format!("create virtual table kept using fts4; {other}"));
        let schema = library.rows("select name from sqlite_schema");
        let fill = r#"insert into [o"ld] (docid, text) values (7, 'secret')"#;
        import_after(&mut library, &format!(r#"create virtual table "O""ld" using {kind}; {fill}"#));
        library = erase(library, "select name from sqlite_schema");
        assert_eq!(has(&mut library, b"secret"), !other.contains("visible"), "{kind}");
        library.write(r#"/* unused */ DROP table if exists main.[o"LD]"#).unwrap();
        assert_eq!(library.rows("select name from sqlite_schema"), schema, "{kind}");
        assert!(!has(&mut erase(library, "select name from sqlite_schema"), b"secret"), "{kind}");
    }
}

#[test]
fn missing_module_allows_nothing_but_dropping() {
    let mut library = Machine::<Library>::new();
    let create = "create virtual table a using fts4; create virtual table b using fts4;
        create table v_content (text); pragma writable_schema = on;
        insert into sqlite_schema values ('table', 'v', 'v', 0, 'CREATE VIRTUAL TABLE v using vec0 (x)')";
    import_after(&mut library, create);
    assert!(library.operate(false, br#"{"$sql": {"sql": "drop table a"}}"#).unwrap_err().contains("read-only"));
    for sql in ["delete from a", "drop table a; select * from b", "drop table a; create virtual table c using fts4"] {
        assert!(library.write(sql).unwrap_err().contains("no such module: fts4"), "{sql}");
    }
    library.write("drop table a; drop table b; drop table v; drop table v_content").unwrap();
}
