//! Tests migrations. The versions of a service differ only in these, so each test sets them at run time.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

use serde::{Deserialize, Serialize, de::MapAccess};
use serde_json::{Value, json};
use service::{
    Context, Interface, Saved, Service, service, sql,
    sql::{Definition, Migration, RowUse, StatementText},
    testing::Harness,
};

use crate::tables::Machine;

/// Stands for a migration that a version lacks.
const ABSENT: &str = "absent";

thread_local! {
    pub(crate) static MIGRATIONS: RefCell<Vec<String>> = RefCell::default();
    pub(crate) static STATEMENT: Cell<Option<&'static str>> = Cell::default();
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Versioned;

impl Service for Versioned {
    const APP: &'static str = "versioned";
    const VERSION: &'static str = "1";
    const SCHEMA: u32 = 1;
    const MIGRATES_FROM: &'static [u32] = &[];
    const TIMERS: bool = true;
    const TABLES: Option<fn() -> Definition> = Some(|| {
        let migration =
            |(number, sql): (u64, String)| Migration { number, name: format!("{number}.sql"), sql: sql.into() };
        Definition {
            accounts: None,
            migrations: (1..)
                .zip(MIGRATIONS.with_borrow(Vec::clone))
                .filter(|(_, sql)| sql != ABSENT)
                .map(migration)
                .collect(),
            statements: Vec::from_iter(STATEMENT.get().map(|sql| StatementText {
                sql: sql.into(),
                at: "lib.rs:7".into(),
                rows: RowUse::AllColumns,
            })),
            owns_statements: true,
        }
    });

    fn begin(_: &[u8]) -> Result<Self, String> {
        Ok(Self)
    }
    /// Runs statements, and answers with the changes of each that succeeds.
    fn request<'de, A: MapAccess<'de>>(&mut self, cx: &mut Context<'_>, _: &str, mut call: A) -> Result<(), A::Error> {
        cx.reply(&Vec::from_iter(call.next_value::<Vec<String>>()?.iter().map(|sql| sql::query(sql).execute().ok())));
        Ok(())
    }
    fn query<'de, A: MapAccess<'de>>(&self, _: &mut Context<'_>, _: &str, _: A) -> Result<(), A::Error> {
        Ok(())
    }
    fn timer<'de, A: MapAccess<'de>>(&mut self, _: &mut Context<'_>, _: &str, _: A) -> Result<(), A::Error> {
        Ok(())
    }
    fn connected(&mut self, _: &mut Context<'_>) {}
    fn disconnected(&mut self, _: &mut Context<'_>) {}
    fn restored(_: u32, state: Saved) -> Result<Self, String> {
        state.read()
    }
    fn describe(_: &mut Interface) {}
}

pub(crate) const FIRST: &str = "create table parent (id integer primary key, name text);
    create table child (parent integer references parent on delete cascade);\n";

/// Returns the first version, with some rows.
pub(crate) fn first() -> Machine<Versioned> {
    MIGRATIONS.set(vec![FIRST.into()]);
    let mut machine = Machine::new();
    machine.write("insert into parent values (1, 'a'), (2, 'a'); insert into child values (1)").unwrap();
    machine
}

pub(crate) fn swap(machine: Machine<Versioned>, migrations: &[&str]) -> Result<Machine<Versioned>, String> {
    MIGRATIONS.set(crate::tables::texts(migrations));
    machine.swap()
}

pub(crate) fn refusal(machine: Machine<Versioned>, migrations: &[&str]) -> String {
    swap(machine, migrations).err().expect("the swap is refused")
}

#[test]
fn adding_migration_runs_once_and_allows_going_back() {
    let adding = "alter table parent add column since text; update parent set since = date();
        create table tag (a); create index by_name on parent (name); insert into child select 2 from child";
    let mut machine = swap(first(), &[FIRST, " \n"]).unwrap();
    machine = swap(machine, &[FIRST, adding]).unwrap();
    machine = swap(machine, &[&format!("\u{feff}{}", FIRST.replace('\n', "\r\n"))]).unwrap();
    machine = swap(machine, &[FIRST, adding]).unwrap();
    assert_eq!(
        machine.rows("select since, count(*) from parent join child on id = parent"),
        json!([["2023-11-14", 2]])
    );
}

#[test]
fn table_is_rebuilt_without_losing_its_children() {
    let rebuild = "pragma foreign_keys = off; begin;
        create table new (id integer primary key, name text not null) strict;
        insert into new select * from parent; drop table parent; alter table new rename to parent;
        pragma foreign_key_check; commit; pragma foreign_keys = on;";
    let mut machine = swap(first(), &[FIRST, rebuild]).unwrap();
    assert_eq!(machine.rows("select * from child"), json!([[1]]));
    machine.write("delete from parent").unwrap();
    assert_eq!(machine.rows("select * from child"), json!([]));
    assert!(refusal(machine, &[FIRST]).contains("2.sql, which has rebuilt parent"));
}

#[test]
fn failure_names_file_and_line() {
    let failures = [
        ("select 1;\r\n-- a\r\nselect\r\n  nme from parent", "2.sql:4: no such column: nme"),
        ("\n\ncreate unique index i on parent (name)", "2.sql:3: UNIQUE constraint failed: parent.name"),
        ("delete from parent", "2.sql: FOREIGN KEY constraint failed: the row 1 of child refers to no row of parent"),
        ("create table t (a); create virtual table f using fts5 (a, contentless_delete = 1)", "2.sql:1: contentless"),
        ("update child set parent = 9", "2.sql: FOREIGN KEY constraint failed"),
    ];
    for (migration, expected) in failures {
        let error = refusal(first(), &[FIRST, migration]);
        assert!(error.starts_with(expected), "{error}");
    }
    assert!(refusal(first(), &["create table other (a)"]).starts_with("1.sql differs from"));
}

#[test]
fn going_back_over_a_change_is_refused_with_the_reason() {
    let changes = [
        ("drop table child", "has dropped or renamed child"),
        ("alter table parent rename name to title", "has dropped or renamed the column parent.name"),
        ("update parent set name = upper(name)", "has updated parent.name"),
        ("delete from child", "has rebuilt child, or deleted rows of it"),
    ];
    for (migration, expected) in changes {
        let error = refusal(swap(first(), &[FIRST, migration]).unwrap(), &[FIRST]);
        assert!(error.contains(expected), "{error}");
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Collections {
    authors: BTreeMap<i64, String>,
}

#[service(app = "moving", schema = 1)]
impl Collections {
    fn set(&mut self, id: i64, name: String) {
        self.authors.insert(id, name);
    }
}

#[derive(Serialize, Deserialize)]
struct Moved {}

#[service(app = "moving", schema = 2, migrate_from(1 = Collections), tables = "tests/migrations/library")]
impl Moved {
    #[init]
    fn new() -> sql::Result<Self> {
        sql!("insert into author values (2, 'Example')").execute().map(|_| Self {})
    }

    fn names(&self) -> sql::Result<Vec<String>> {
        sql!("select name from author order by id").fetch_all()
    }
}

impl From<Collections> for Moved {
    fn from(old: Collections) -> Self {
        for (id, name) in old.authors {
            sql!("insert into author values (?, ?)", id, name).execute().unwrap();
        }
        Self {}
    }
}

#[test]
fn collections_move_into_tables() {
    assert_eq!(Harness::<Moved>::new().names(None).unwrap(), ["Anonymous", "Example"]);
    let mut old = Harness::<Collections>::new();
    old.set(None, 2, "Sappho");
    let mut moved = old.swap::<Moved>("").unwrap().swap::<Moved>("").unwrap();
    assert_eq!(moved.names(None).unwrap(), ["Anonymous", "Sappho"]);
}

#[test]
fn migrations_run_at_the_time_of_their_swap_with_new_random_numbers() {
    const CREATE: &str = "create table token (value unique default (randomblob(16)), made default (unixepoch()));";
    const DRAW: &str = "insert into token default values";
    MIGRATIONS.set(crate::tables::texts(&[CREATE, DRAW, DRAW]));
    let mut machine = Machine::<Versioned>::new();
    machine.0.advance(60_000_000);
    let machine = swap(machine, &[CREATE, DRAW, DRAW, DRAW]).unwrap();
    let mut machine = swap(machine, &[CREATE, DRAW, DRAW, DRAW, DRAW]).unwrap();
    assert_eq!(machine.rows("select unixepoch() - made from token order by rowid"), json!([[60], [60], [0], [0]]));
}

#[test]
fn migration_drops_imported_table_whose_module_is_missing() {
    let mut machine = first();
    crate::tables::erasure::import_after(
        &mut machine,
        "create virtual table old using fts4; insert into old values ('a')",
    );
    // Every migration must also work in a new cluster, which has imported nothing.
    let copy = "create table if not exists old_content (c0content);
                create table new as select c0content from old_content; drop table if exists old";
    machine = swap(machine, &[FIRST, copy]).unwrap();
    assert_eq!(machine.rows("select * from new"), json!([["a"]]));
    assert_eq!(machine.rows("select name from sqlite_schema where name like 'old%'"), json!([]));
}

#[test]
fn only_the_up_part_runs() {
    for (up, down) in [
        ("-- +goose Up", "--+GOOSE down"),
        ("-- migrate:up transaction:false", "-- migrate:down"),
        ("-- +migrate Up", "-- +migrate Down"),
    ] {
        let file = format!(
            "{up}\npragma busy_timeout = 9; savepoint a; update parent set name = \"b\" || '\n{down}';\nrelease a\n{down}\ndrop table child;"
        );
        let mut machine = swap(first(), &[FIRST, &file]).unwrap();
        assert_eq!(machine.rows("select name from parent join child on id = parent"), json!([[format!("b\n{down}")]]));
        let warnings = |machine: &mut Machine<_>| {
            machine.operate(false, br#"{"$migrations": {}}"#).unwrap()["warnings"].to_string()
        };
        machine = swap(machine, &[FIRST, &file]).unwrap(); // The first swap has warned of the double quotes.
        assert_eq!(warnings(&mut machine), "[]");
        crate::tables::erasure::import_after(
            &mut machine,
            "update rsm_migrations set checksum = replace(checksum, ' up', '')",
        );
        assert!(warnings(&mut swap(machine, &[FIRST, &file]).unwrap()).contains("has run the Down part of 2.sql"));
    }
}

#[test]
fn only_new_orphans_refuse_a_migration() {
    let with_orphan = || {
        let mut machine = first();
        crate::tables::erasure::import_after(&mut machine, "pragma foreign_keys = off; insert into child values (7)");
        machine
    };
    swap(with_orphan(), &[FIRST, "update parent set name = 'b'; alter table child rename to kid"]).unwrap();
    for wrong in [
        "update child set parent = 8 where parent = 7",
        "update child set parent = 7",
        "delete from child; create table parent2 (id primary key); alter table child add b references parent2; insert into child values (1, 7)",
        "alter table child add other default 9 references parent",
    ] {
        assert!(refusal(with_orphan(), &[FIRST, wrong]).contains("of child refers to no row of parent"), "{wrong}");
    }
}

#[test]
fn change_that_breaks_a_statement_is_refused() {
    STATEMENT.set(Some("select * from parent join child on id = parent"));
    for change in ["alter table child rename parent to owner", "alter table child add name"] {
        assert!(refusal(first(), &[FIRST, change]).contains("doesn't fit the module: lib.rs:7"));
        assert!(first().write(change).unwrap_err().contains("doesn't fit the module: lib.rs:7"));
    }
    let newer = swap(first(), &[FIRST, "alter table child add age"]).unwrap();
    STATEMENT.set(Some("insert into child values (1)"));
    assert!(refusal(newer, &[FIRST]).contains("2 columns but 1 values"));
}

#[test]
fn backfill_outlasts_swaps_and_ends_before_the_next_migration() {
    let backfill = "alter table parent add n default 0;\n-- replicator: in steps\nupdate parent set n = n + 1;";
    let mut machine = first();
    machine.write(&format!("{} insert into parent select i + 2, 'x' from n", crate::tables::numbers(4_498))).unwrap();
    machine = swap(machine, &[FIRST, backfill]).unwrap();
    assert!(machine.write("drop table parent").unwrap_err().contains("2.sql:3 is still changing parent"));
    assert!(step(&mut machine, "b", "update parent set n = ?", false).unwrap_err().contains("uses parent too"));
    machine = swap(machine, &[FIRST, backfill]).unwrap();
    for _ in 0..2 {
        machine.operate(true, br#"{"$step": {"id": "a/0", "rows": 100}}"#).unwrap();
    }
    assert_eq!(
        machine.rows("select sum(n), (select place from rsm_backfills) from parent"),
        json!([[4_100, "2.sql:3"]])
    );
    machine.write("insert into parent values (9999, 'of the new version', 0)").unwrap();
    machine = swap(machine, &[FIRST, backfill, "create table sums as select sum(n), max(n) from parent"]).unwrap();
    assert_eq!(machine.rows("select * from sums"), json!([[4_500, 1]]));
}

#[test]
fn statement_that_would_see_its_earlier_steps_is_refused() {
    for sql in [
        "delete from parent where id < (select avg(id) from Parent)",
        "update parent set name = p.name from child, \"parent\" p",
        "update parent set id = id + 9",
        "insert into child select 1",
        "delete from parent where id in (select parent from child limit 9)",
    ] {
        assert!(
            refusal(first(), &[FIRST, &format!("-- replicator: in steps\n{sql}")]).contains("can't run in steps"),
            "{sql}"
        );
    }
    let trigger =
        "create trigger one after update on parent begin update parent set name = 'a' where id != new.id; end;";
    let update =
        "-- replicator: in steps\nupdate parent set name = (select count(*) from child where child.parent = id)";
    assert!(refusal(first(), &[FIRST, trigger, update]).contains("trigger changes rows"));
    assert_eq!(swap(first(), &[FIRST, update]).unwrap().rows("select name from parent"), json!([["1"], ["0"]]));
    assert!(refusal(first(), &[FIRST, "-- replicator: slowly\nselect 1"]).contains("is neither"));
}

#[test]
fn applied_file_can_be_edited_with_the_line_that_its_refusal_names() {
    let edited = FIRST.replace("table child", "table if not exists child");
    let line = refusal(first(), &[&edited]).split('`').nth(1).unwrap().to_owned();
    assert_eq!(swap(first(), &[&(edited + &line)]).unwrap().rows("select * from child"), json!([[1]]));
}

#[test]
fn unfinished_backfill_can_not_be_edited() {
    let (mut machine, sql) = (first(), "update child set parent = 2");
    machine.write(&format!("{} insert into child select 1 from n", crate::tables::numbers(4_000))).unwrap();
    let backfill = format!("-- replicator: in steps\n{sql}");
    machine = swap(machine, &[FIRST, &backfill]).unwrap();
    assert!(refusal(machine, &[FIRST, &backfill.replace('2', "1")]).contains("is unfinished, and was edited"));
}

const IN_STEPS: &str = "-- replicator: in steps\n";

/// Makes a step of one row for an operator. Returns whether it was the last one.
fn step(machine: &mut Machine<Versioned>, id: &str, sql: &str, resumes: bool) -> Result<bool, String> {
    let step = json!({ "$step": { "id": id, "sql": sql, "parameters": [1], "rows": 1, "resumes": resumes } });
    Ok(machine.operate(true, step.to_string().as_bytes())?["after"].is_null())
}

#[test]
fn steps_of_an_operator_keep_their_table_and_outlast_other_changes() {
    for key in ["", "text primary key", "integer primary key"] {
        let (mut machine, create, sql) = (first(), format!("create table k (id {key}, x);"), "update k set x = x + ?");
        let rebuild =
            format!("create table c as select * from k; drop table k; {create} insert into k select * from c");
        machine
            .write(&format!("{create} insert into k values (1, 0), (2, 0), (3, 0); delete from k where id = 1"))
            .unwrap();
        assert!(step(&mut machine, "a", sql, true).unwrap_err().contains("no statement with this text"));
        assert_eq!(step(&mut machine, "b", sql, false), Ok(false));
        for change in
            [&*rebuild, "alter table k rename to old", "create trigger g after update on k begin select 1; end"]
        {
            assert!(machine.write(change).unwrap_err().contains("`update k set x = x + ?` is still changing k"));
        }
        for again in [sql, "update k set X = x + ? where x < 9", "update parent set name = (select max(x) + ? from k)"]
        {
            let refusal = step(&mut machine, "c", again, false).unwrap_err();
            assert!(refusal.contains("uses k too") && refusal.contains("> (2) and"), "{refusal}");
        }
        machine.write("alter table child add y; create index by_x on k (x); analyze; vacuum").unwrap();
        machine = swap(machine, &[FIRST]).unwrap();
        let listed = machine.operate(false, br#"{"$migrations": {}}"#).unwrap();
        assert!(listed["interrupted"][0].as_str().unwrap().contains("--in-steps --resume"), "{listed}");
        assert_eq!(machine.rows("select sum(x) from k"), json!([[1]]), "a swap resumes nothing");
        assert_eq!(["d", "e"].map(|id| step(&mut machine, id, "UPDATE k set x=x+?;", true)), [Ok(false), Ok(true)]);
        assert_eq!(machine.rows("select x from k"), json!([[1], [1]]));
        machine.write(&rebuild).unwrap();
    }
}

#[test]
fn unfinished_deletion_begins_again_and_holds_migrations_back() {
    let (mut machine, sql) = (first(), "delete from k where x = ?");
    machine.write("create table k (x); insert into k values (0), (1), (1)").unwrap();
    step(&mut machine, "a", sql, false).unwrap();
    machine.write("update k set x = 1").unwrap();
    step(&mut machine, "b", sql, false).unwrap();
    assert_eq!(machine.rows("select count(*), (select count(*) from rsm_backfills) from k"), json!([[2, 1]]));
    assert!(refusal(machine, &[FIRST, "create table other (a)"]).contains("no migration can run"));
}

#[test]
fn steps_of_an_operator_go_on_after_a_failure_until_they_are_given_up() {
    let (mut machine, sql) = (first(), "update k set x = x + ?");
    machine.write("create table k (x check (x < 9)); insert into k values (0), (8), (0)").unwrap();
    step(&mut machine, "a", sql, false).unwrap();
    assert!(step(&mut machine, "b", sql, true).unwrap_err().contains("CHECK constraint failed"));
    machine.write("update k set x = 5 where x = 8").unwrap();
    step(&mut machine, "c", sql, true).unwrap();
    machine.write("delete from rsm_backfills where id = 1").unwrap();
    assert!(step(&mut machine, "d", sql, true).is_err());
    assert_eq!(machine.rows("select x from k"), json!([[1], [6], [0]]));
}

#[test]
fn waiting_backfill_keeps_its_sources_and_spares_later_rows() {
    let tables = format!(
        "create table k (x); create table u (n); create table s (n); insert into u values (1); insert into s values (1);
         create table log (n); create trigger g after update on k begin update u set n = 1; delete from log; end;
         {} insert into k select 0 from n",
        crate::tables::numbers(4_001)
    );
    let backfill =
        format!("{IN_STEPS}update k set x = 1; delete from u where exists (select 1 from s natural join s as t)");
    let mut machine = swap(first(), &[FIRST, &tables, &backfill]).unwrap();
    assert!(machine.write("drop table log").unwrap_err().contains("is still changing log"));
    for (sql, table) in [("update k set x = x + ?", "k"), ("delete from s where n = ?", "s")] {
        assert!(step(&mut machine, "a", sql, false).unwrap_err().contains(&format!("uses {table} too")));
    }
    assert!(machine.write("drop trigger g").unwrap_err().contains("is still changing k"));
    assert!(machine.write("drop table s").unwrap_err().contains("is still reading s"));
    assert!(machine.write("alter table u rename n to m").unwrap_err().contains("is still changing u"));
    machine.write("insert into u values (1)").unwrap();
    let finished = swap(machine, &[FIRST, &tables, &backfill, "select 1"]);
    assert_eq!(finished.unwrap().rows("select rowid from u"), json!([[2]]));
}

#[test]
fn backfill_visits_the_rows_that_an_earlier_one_adds() {
    let file = format!(
        "create table log (n); create trigger logs after update on child begin insert into log values (1); end;
         {IN_STEPS}update child set parent = 2; update log set n = 2"
    );
    assert_eq!(swap(first(), &[FIRST, &file]).unwrap().rows("select n from log"), json!([[2]]));
}

/// Ticks once a second, and then returns the answer to `$migrations`.
pub(crate) fn tick(machine: &mut Machine<Versioned>, seconds: u32) -> Value {
    for _ in 0..seconds {
        machine.0.advance(1_000_000);
        _ = machine.0.tick();
    }
    machine.operate(false, br#"{"$migrations": {"counts": true}}"#).unwrap()
}

const FILL: &str = "alter table child add x check (x < 2);\n-- replicator: in steps
    update child set x = parent where x is null";

fn filling(rows: u32) -> Machine<Versioned> {
    let mut machine = first();
    machine.write(&format!("{} insert into child select 1 from n", crate::tables::numbers(rows - 1))).unwrap();
    swap(machine, &[FIRST, FILL]).unwrap()
}

#[test]
fn timer_makes_some_steps_in_each_tick_and_tells_why_it_makes_none() {
    let mut machine = filling(50_000);
    assert_eq!(tick(&mut machine, 0)["rows_left"], 46_000);
    assert!((1..46_000).contains(&tick(&mut machine, 1)["rows_left"].as_u64().unwrap()));
    machine.write("update child set parent = 2 where rowid = 49999").unwrap();
    assert!(
        tick(&mut machine, 5)["timer"]["failure"].as_str().unwrap().starts_with("2.sql:3: CHECK constraint failed")
    );
    machine.write("update child set parent = 1 where parent = 2").unwrap();
    assert_eq!(tick(&mut machine, 1)["unfinished"], json!([]));
    assert_eq!(machine.rows("select sum(x) from child"), json!([[50_000]]));
}

/// Returns the risks of the last swap, on a line each.
pub(crate) fn risks(machine: &mut Machine<Versioned>) -> String {
    let answer = tick(machine, 0);
    assert_eq!(answer["risks"], answer["warnings"], "earlier commands print only the warnings");
    Vec::<String>::deserialize(&answer["risks"]).unwrap().join("\n")
}

const ORDERS: &str = "create table orders (id integer primary key, euros)";
const CENTS: &str = include_str!("cents.sql");

/// Returns a service that has taken an order after the rollback of [`CENTS`].
fn rolled_back() -> Machine<Versioned> {
    let mut machine = swap(first(), &[FIRST, ORDERS, CENTS]).unwrap();
    assert_eq!(risks(&mut machine), "");
    machine = swap(machine, &[FIRST, ORDERS]).unwrap();
    machine.write("insert into orders (euros) values (7)").unwrap();
    machine
}

#[test]
fn backfill_that_begins_anew_is_named_with_the_way_to_prevent_it() {
    let mut machine = swap(rolled_back(), &[FIRST, ORDERS, CENTS]).unwrap();
    let risk = risks(&mut machine);
    assert!(risk.starts_with("3.sql:3 begins anew"), "{risk}");
    assert_eq!(machine.rows("select cents from orders"), json!([[700]]));
    assert!(risk.contains("narrow the condition") && !risk.contains("remove"), "{risk}");
    let tables = machine.operate(false, br#"{"$tables": {}}"#).unwrap();
    assert_eq!((&tables["warnings"], &tables["risks"]), (&json!([]), &json!([risk])));
    let without = format!("{}\n{}", CENTS.lines().next().unwrap(), risk.rsplit('`').nth(1).unwrap());
    machine = swap(rolled_back(), &[FIRST, ORDERS, &without]).unwrap();
    assert_eq!((&*risks(&mut machine), machine.rows("select cents from orders")), ("", json!([[null]])));
}

#[test]
fn removal_of_a_backfill_that_a_rollback_has_interrupted_is_named() {
    let mut machine = swap(swap(filling(4_100), &[FIRST]).unwrap(), &[FIRST]).unwrap();
    let mark = machine.rows("select '-- replicator: replaces ' || checksum from rsm_migrations where number = 2");
    let without = format!("{}\n{}", FILL.lines().next().unwrap(), mark[0][0].as_str().unwrap());
    assert!(risks(&mut swap(machine, &[FIRST, &without]).unwrap()).starts_with("2.sql no longer has the backfill"));
}

#[test]
fn backfill_that_can_not_begin_anew_is_named_once_and_blocks_no_swap() {
    let drop = "alter table orders drop euros";
    let mut machine = swap(rolled_back(), &[FIRST, ORDERS, ABSENT, drop]).unwrap();
    machine = swap(machine, &[FIRST, ORDERS, CENTS, drop]).unwrap();
    assert!(risks(&mut machine).starts_with("3.sql:3: no such column: euros, so"));
    assert_eq!(risks(&mut swap(machine, &[FIRST, ORDERS, CENTS, drop]).unwrap()), "");
}

#[test]
fn rollback_drops_a_backfill_and_frees_its_table() {
    let hotfix = "create table new as select * from child order by rowid desc;
        drop table child; alter table new rename to child";
    let mut machine = swap(filling(4_100), &[FIRST, ABSENT, hotfix]).unwrap();
    assert_eq!(tick(&mut machine, 1)["migrations"], json!(["1.sql", "3.sql", "2.sql"]));
    assert_eq!(tick(&mut machine, 0)["dropped"], json!(["2.sql:3"]));
    assert_eq!(machine.rows("select sum(x) from child"), json!([[4_000]]));
    machine = swap(machine, &[FIRST, FILL, hotfix]).unwrap();
    tick(&mut machine, 1);
    machine.write("insert into child values (1, null)").unwrap();
    machine = swap(machine, &[FIRST, FILL, hotfix]).unwrap();
    tick(&mut machine, 1);
    assert_eq!(machine.rows("select sum(x) from child"), json!([[4_100]]), "only a rollback repeats a backfill");
}

#[test]
fn steps_are_refused_only_if_other_rows_change() {
    let table = "create table t (id integer primary key, code unique, up references t (code) on update cascade, a, b,
                 c as (not a)); insert into t (a) values (0);";
    let file = |rows, sql| {
        format!(
            "{table} create trigger g after update of b on t begin update t set a = 1 where {rows}; end;\n{IN_STEPS}{sql}"
        )
    };
    for (rows, sql, column) in [
        ("id = new.id", "update t set code = 1 where up is null", "t.up"),
        ("id != new.id", "update t set b = 1 where c", "t.a"),
        ("id = new.id", "update t set code = 1, b = a", "t.a"),
        ("0; insert into t (a) values (1)", "update t set b = 1", "in t."),
        ("up = new.up", "update t set b = a", "t.a"),
        ("a or id = new.id", "update t set b = a", "t.a"),
    ] {
        assert!(refusal(first(), &[FIRST, &file(rows, sql)]).contains(column), "{rows}: {sql}");
    }
    let harmless = file("\"ID\" = NEW.id", "update t set b = a, up = null where up is null or code in ('t', 't')");
    assert_eq!(swap(first(), &[FIRST, &harmless]).unwrap().rows("select a, b from t"), json!([[1, 0]]));
}
