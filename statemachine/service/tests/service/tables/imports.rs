//! Tests which migrations an imported file is found to have had, and imports of several files.

use std::{env, fs, process, thread};

use serde_json::{Value, json};
use service::{Service, sql::rusqlite::Connection};

use crate::tables::{
    Machine,
    migrations::{MIGRATIONS, Versioned},
    texts,
};

const SHOP: [&str; 3] = [
    "create table if not exists item (id integer primary key, price int not null check (price > 0), name text unique);",
    "update item set price = price * 100;",
    "create index by_price on item (price);",
];

fn service(migrations: &[&str]) -> Machine<Versioned> {
    MIGRATIONS.set(texts(migrations));
    Machine::new()
}

pub(crate) fn file_of(plain: &Connection) -> Vec<u8> {
    let path = env::temp_dir().join(format!("imports-{}-{:?}.db", process::id(), thread::current().id()));
    plain.execute_batch("pragma synchronous = off").unwrap();
    plain.execute("vacuum into ?", [path.to_str()]).unwrap();
    let file = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();
    file
}

/// Stages `data`, and makes the call `name` with further `fields`.
pub(crate) fn import<S: Service>(
    machine: &mut Machine<S>,
    name: &str,
    data: &[u8],
    mut fields: Value,
) -> Result<Value, String> {
    machine.operate(true, &[b"{\"$stage\": {\"id\": \"a\", \"offset\": 0}}\n", data].concat()).unwrap();
    (fields["id"], fields["bytes"]) = (json!("a"), json!(data.len()));
    machine.operate(true, json!({ name: fields }).to_string().as_bytes())
}

/// Imports the file that `script` makes. Returns the prices, or the error.
fn prices(migrations: &[&str], script: &str, fields: Value) -> String {
    let (mut machine, plain) = (service(migrations), Connection::open_in_memory().unwrap());
    plain.execute_batch(&format!("{script}; insert into item (price) values (7)")).unwrap();
    let imported = import(&mut machine, "$import_file", &file_of(&plain), fields);
    imported.err().unwrap_or_else(|| machine.rows("select price from item").to_string())
}

#[test]
fn operator_chooses_only_among_the_points_that_fit() {
    let choice = "--applied 1.sql or --applied 2.sql";
    for (applied, expected) in [
        (json!(null), choice),
        (json!(1), "[[700]]"),
        (json!("2.sql"), "[[7]]"),
        (json!(3), choice),
        (json!("none"), choice),
    ] {
        let found = prices(&SHOP, SHOP[0], json!({ "applied": applied }));
        assert!(found.contains(expected), "{applied}: {found}");
    }
    assert_eq!(prices(&SHOP, &SHOP.concat(), json!({})), "[[7]]");
    assert_eq!(prices(&[SHOP[0], SHOP[2], "drop index by_price"], SHOP[0], json!({})), "[[7]]");
}

#[test]
fn bookkeeping_decides_unless_it_is_in_doubt() {
    for (table, columns, rows, expected) in [
        ("_sqlx_migrations", "version, success", "(1, 1), (2, 1)", "[[7]]"),
        ("_prisma_migrations", "migration_name, finished_at, rolled_back_at", "(1, 5, null), (2, null, 6)", "[[700]]"),
        ("__diesel_schema_migrations", "version", "('001')", "[[700]]"),
        (
            "__drizzle_migrations",
            "hash",
            "('1c719c257475d15d78c79d1fed524021fee82f585b5089b2a9f503304244f1f6')",
            "[[700]]",
        ),
        ("__drizzle_migrations", "hash", "('a'), ('b')", "--applied 1.sql or --applied 2.sql"),
        ("d1_migrations", "name", "('1.sql')", "[[700]]"),
        ("flyway_schema_history", "script, success", "('1.sql', 1)", "[[700]]"),
        ("goose_db_version", "id, version_id, is_applied", "(1, 0, 1), (2, 1, 1), (3, 2, 1), (4, 2, 0)", "[[700]]"),
        ("gorp_migrations", "id", "('1.sql'), ('2.sql')", "[[7]]"),
        ("schema_migrations", "version, dirty", "(2, 0)", "[[7]]"),
        ("schema_migrations", "version, dirty", "(1, 1)", "says that 1 has failed"),
        ("schema_migrations", "version, dirty", "(3, 0)", "ends with 3.sql, but its schema doesn't"),
        ("schema_migrations", "version", "('2')", "lacks 1.sql"),
        ("schema_migrations", "version", "('1'), ('9')", "9, which the module lacks"),
    ] {
        let script = format!("{} create table {table} ({columns}); insert into {table} values {rows}", SHOP[0]);
        let [found, chosen] = [json!({}), json!({ "applied": 2 })].map(|fields| prices(&SHOP, &script, fields));
        assert!(found.contains(expected), "{table} {rows}: {found}");
        assert!(chosen.contains(if expected == "[[700]]" { "ends with 1.sql" } else { "[[7]]" }), "{table}: {chosen}");
    }
}

#[test]
fn schemas_differ_by_their_meaning_and_not_by_their_spelling() {
    let respelt = r#"CREATE TABLE "Item" ([id] INTEGER, `price` INT NOT NULL, name VARCHAR(9) DEFAULT NULL, -- a note
        PRIMARY KEY (id), CONSTRAINT one UNIQUE (name), CHECK ("price">0)); create table other (a)"#;
    assert_eq!(prices(&SHOP, respelt, json!({ "applied": 1 })), "[[700]]");
    for (old, new, expected) in [
        ("primary key", "", "lacks `primary key (id)`"),
        ("key", "key autoincrement", "has `autoincrement`"),
        ("not null", "", "lacks `column 2 price int not null`"),
        ("> 0", "> 1", "lacks `check (price > 0)`"),
        ("unique", "", "lacks `unique (name)`"),
        ("text", "text collate nocase", "has `name collate nocase`"),
        ("text", "text references item", "has `foreign key (name) references item (id)"),
        (";", "strict", "has `strict`"),
    ] {
        let found = prices(&SHOP, &SHOP[0].replace(old, new), json!({ "applied": 1 }));
        assert!(found.contains(&format!("its table item {expected}")), "{found}");
    }
}

#[test]
fn cascade_of_a_missing_migration_is_named_first() {
    let first =
        format!("{} create table a (id primary key); create table b (a references a on delete cascade);", SHOP[0]);
    let migrations = [
        &first,
        "pragma foreign_keys = on; drop table a; create table a (id int primary key)",
        "alter table b rename to c",
    ];
    let script = format!("{first} insert into a values (1); insert into b values (1)");
    assert!(prices(&migrations, &script, json!({})).contains("also remove 1 row of b in 2.sql"));
    assert_eq!(prices(&migrations, &script, json!({ "refuse_losses": false })), "[[7]]");
    let risky = [migrations[0], migrations[1], r#"update item set name = "nme""#];
    let both = prices(&risky, &script, json!({ "refuse_losses": true }));
    assert!(both.contains(r"of b in 2.sql\n3.sql has words"), "{both}");
}

#[test]
fn risks_of_missing_migrations_are_named_until_they_are_accepted() {
    let migrations = [&[SHOP[0], SHOP[2]][..], &[r#"update item set name = "nme""#; 20]].concat();
    for fields in [json!({}), json!({ "refuse_losses": true })] {
        let refusal = prices(&migrations, SHOP[0], fields);
        assert!(["3.sql has words", " more"].iter().all(|it| refusal.contains(it)), "{refusal}");
    }
    assert_eq!(prices(&migrations, SHOP[0], json!({ "refuse_losses": false })), "[[7]]");
}

#[test]
fn files_are_one_change_whose_orphan_is_named() {
    let schema = "create table store (id integer primary key, boss references staff);
        create table staff (id integer primary key, store references store)";
    let orphan = "of staff refers to no row of store with the key 5, by its column store";
    for (dump, expected) in [
        ("begin;\ndelete from staff;\ninsert into staff\nvalues (1, 1);\ncommit;\n", Ok(2)),
        ("-- a\ninsert into staff values (1, 5);\ninsert into staff values (2, 1);\n", Err((3, orphan))),
        ("\n", Err((1, "of store refers to no row of staff"))),
        ("begin;\ninsert into staff values (1, 1);\n", Err((3, "within a transaction"))),
        ("delete from store;\n", Err((2, "may only add rows"))),
        ("insert or replace into store values (1, null);\n", Err((2, "may only add rows"))),
        ("insert into store values (1, 1) on conflict do update set boss = null;\n", Err((2, "may only add rows"))),
        ("insert into d1_migrations\nvalues (1);\nreplace into store values (1, 1);\n", Err((4, "may only add rows"))),
        ("drop table staff;\n", Err((2, "may only add rows"))),
    ] {
        let (mut machine, data) = (service(&[schema]), format!("[1,1]\n{dump}"));
        let files = json!([{ "sql": "insert into store values (?, ?)", "end": 6 }, { "end": data.len() }]);
        match (import(&mut machine, "$import_rows", data.as_bytes(), json!({ "files": files })), expected) {
            (Ok(answer), Ok(changes)) => assert_eq!(answer["changes"], changes),
            (Err(error), Err((row, why))) => {
                assert!(error.contains(why) && error.contains(&format!("\"row\":{row}")), "{error}")
            }
            (found, _) => panic!("{dump}: {found:?}"),
        }
        assert_eq!(machine.rows("select count(*) from store"), json!([[u8::from(expected.is_ok())]]));
    }
    for (call, end) in [
        ("$import_rows", ")"),
        ("$import_batch", ") without rowid"),
        ("$import_rows", " deferrable initially deferred)"),
    ] {
        let mut machine = service(&[&(schema.trim_end_matches(')').to_owned() + end)]);
        let fields = json!({ "sql": "insert into staff values (?, ?)", "rows": 9 });
        let error = import(&mut machine, call, b"[1,null]\n[2,5]\n", fields).unwrap_err();
        assert!(error.contains(orphan) && error.contains("\"row\":2"), "{error}");
    }
}

#[test]
fn single_file_may_have_a_child_before_its_parent() {
    let mut machine = service(&["create table Staff (id integer primary key, boss references STAFF)"]);
    import(&mut machine, "$import_rows", b"[1,2]\n[2,null]\n", json!({ "sql": "insert into staff values (?, ?)" }))
        .unwrap();
    assert_eq!(machine.rows("select count(*) from staff"), json!([[2]]));
}

fn import_dump(schema: &str, dump: &str) -> Result<Machine<Versioned>, String> {
    let mut machine = service(&[schema]);
    import(&mut machine, "$import_rows", dump.as_bytes(), json!({ "files": [{ "end": dump.len() }] })).map(|_| machine)
}

#[test]
fn dump_of_all_rows_keeps_counters() {
    let schema = "create table t (id integer primary key autoincrement, a);
        create table other (id integer primary key autoincrement); insert into other values (3)";
    for counter in [" VALUES('t',9)", "(rowid,name,seq) VALUES(1,'t',9)"] {
        let dump = format!(
            "INSERT INTO t VALUES(7,'tea'); INSERT INTO d1_migrations VALUES(1); INSERT INTO rsm_migrations VALUES(1);
            INSERT INTO sqlite_stat1 VALUES('t',NULL,'1');
            PRAGMA writable_schema=ON; CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);
            DELETE FROM sqlite_sequence; INSERT INTO sqlite_sequence{counter}; PRAGMA writable_schema=OFF;\n"
        );
        let counters = import_dump(schema, &dump).unwrap().rows("select * from sqlite_sequence order by name");
        assert_eq!(counters, json!([["other", 3], ["t", 9]]));
        import_dump("create table t (id, a)", &dump).unwrap();
    }
}

#[test]
fn dump_fills_a_virtual_table_only_by_triggers() {
    let schema = "create table t (id integer primary key, a); create virtual table F using fts5 (a);
        create trigger g after insert on t begin insert into f (rowid, a) values (new.id, new.a); end";
    let dump = "INSERT INTO t VALUES(7,'tea'); INSERT INTO t VALUES(8,'milk');";
    assert_eq!(import_dump(schema, dump).unwrap().rows("select rowid from f('tea')"), json!([[7]]));
    for row in ["F VALUES('tea')", "'F_config' VALUES('version',4)"] {
        let error = import_dump(schema, &format!("{dump} INSERT INTO {row};")).err().unwrap();
        assert!(error.contains("virtual table") && error.contains("SQLite file itself"), "{error}");
    }
}

#[test]
fn table_is_filled_by_the_import_or_by_its_triggers_but_not_by_both() {
    let schema = "create table p (id primary key, n); create table c (p);
        create trigger counts after insert on c begin
          insert into p values (new.p, 1) on conflict do update set n = n + 1; end;
        create trigger completes after insert on p when new.n is null begin update p set n = 0; end";
    let (parent, child) = ("insert into p values (1, 1);", "insert into c values (1);");
    for dump in [[parent, child], [child, parent], ["insert into p values (1, null);", ""]] {
        let error = import_dump(schema, &dump.concat()).err().unwrap();
        assert!(error.contains("fills p, which its triggers") && error.contains("SQLite file itself"), "{error}");
    }
    for dump in [parent, child] {
        assert_eq!(import_dump(schema, dump).unwrap().rows("select n from p"), json!([[1]]));
    }
    let run = |data: &[u8], fields| import(&mut service(&[schema, parent]), "$import_rows", data, fields);
    let sql = "insert into p values (?, ?)";
    let files = |second| json!({ "replace": true, "files": [{ "sql": sql, "end": 6 }, { "sql": second, "end": 10 }] });
    assert!(run(b"[1,1]\n[1]\n", files("insert into c values (?)")).unwrap_err().contains("fills p"));
    run(b"[1,1]\n[2]\n", files("insert into p values (?, 0)")).unwrap();
    run(b"[2,null]\n", json!({ "sql": sql })).unwrap();
}
