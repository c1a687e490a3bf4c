//! Tests `replicator sql`, and the import and export of tables.

mod access;

use std::{fs, os::unix::fs::MetadataExt as _, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{
    Cluster, CommandOutput, Scenario, find_program, module, replicator, run, run_with, scenario, source,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    process::Command,
};

const PEOPLE: &str =
    "create table people (id integer primary key, name text not null unique, zip text, debt real, owes as (debt > 0))";

async fn sql(cluster: &Cluster, args: &[&str]) -> Result<CommandOutput> {
    cluster.replicator(&[&["sql"], args].concat()).await
}

async fn rows(cluster: &Cluster, args: &[&str]) -> Result<Value> {
    Ok(sql(cluster, &[args, &["-o", "json"]].concat()).await?.exits(0)?.json()?["rows"].take())
}

fn path(s: &Scenario, name: &str) -> String {
    s.dir().join(name).display().to_string()
}

async fn sqlite3(file: &str, statements: &str) -> Result<String> {
    Ok(run(&find_program("sqlite3")?, [file, statements], &[]).await?.exits(0)?.stdout)
}

#[test]
#[ignore = "a further case: make test-all"]
fn module_without_tables_gets_no_sql() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("counter")).await?;
        let (csv, database) = (s.file("t.csv", "a\n1\n")?.display().to_string(), path(s, "t.db"));
        let commands = [
            &["sql", "select 1"][..],
            &["sql", "--write", "select 1"],
            &["sql", "--tables", "--index", "3"],
            &["import", &csv],
            &["export", "--file", &database],
        ];
        for command in commands {
            cluster.replicator(command).await?.exits(2)?.complains_of(&["has no tables"])?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn empty_input_empties_no_table() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("bank")).await?;
        let create = "create table pets (name); insert into pets values ('Rex'); create table toys (name)";
        sql(&cluster, &["--write", create]).await?.exits(0)?;
        let replace = async |name: &str, content: &[u8], more: &[&str]| {
            cluster
                .replicator(&[&["import", "--replace", &s.file(name, content)?.display().to_string()], more].concat())
                .await
        };
        let (toys, blank) = (s.file("toys.jsonl", "{\"name\": \"ball\"}")?.display().to_string(), path(s, "blank.db"));
        sqlite3(&blank, "vacuum").await?;
        for (name, content, more) in [
            ("pets.jsonl", &b""[..], &["--yes"][..]),
            ("pets.jsonl", b"", &[&toys]),
            ("pets.jsonl", b"\xef\xbb\xbf", &[]),
            ("pets.ndjson", b" \r\n\n", &[]),
            ("pets", b"\n", &["--format", "jsonl"]),
            ("copy.db", &std::fs::read(&blank)?, &["--yes"]),
        ] {
            replace(name, content, more).await?.exits(1)?.complains_of(&[
                "nothing was imported",
                "has no rows",
                "pets",
            ])?;
        }
        ensure!(rows(&cluster, &["select * from pets"]).await? == json!([["Rex"]]), "the row is gone");
        replace("toys.jsonl", b"", &[]).await?.exits(0)?; // The table is empty too.
        replace("pets.csv", b"name\n", &["--yes"]).await?.exits(0)?;
        ensure!(rows(&cluster, &["select * from pets"]).await? == json!([]), "the row has stayed");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn import_names_the_migrations_that_it_runs() {
    scenario(async |s| {
        let (cluster, file) = (s.cluster(1, &module("shop-tables")).await?, path(s, "old.db"));
        let first = source().join("statemachine/examples/shop-tables/migrations/001_shop.sql");
        sqlite3(&file, &format!(".read '{}'", first.display())).await?;
        let imported = cluster.replicator(&["import", &file]).await?.exits(0)?;
        imported.complains_of(&["has run the later migrations: 002_search.sql, 003_orders_by_date.sql\n"])?;

        let export = path(s, "new.db");
        cluster.replicator(&["export", "--file", &export]).await?.exits(0)?;
        let imported = cluster.replicator(&["import", &export, "--replace", "--yes"]).await?.exits(0)?;
        ensure!(!imported.stderr.contains("later migrations"), "{}", imported.stderr);
        Ok(())
    });
}

#[test]
fn csv_is_imported_completely_or_not_at_all_and_exported_again() {
    scenario(async |s| {
        // A service in TypeScript has tables, and shares its compiled code with the other tests of `make test`.
        let cluster = s.cluster(1, &source().join("statemachine/typescript/tests/app.ts")).await?;
        sql(&cluster, &["--write", PEOPLE]).await?.exits(0)?;
        let import = async |content: &str| {
            cluster.replicator(&["import", &s.file("people.csv", content)?.display().to_string()]).await
        };
        let good = "name,zip,debt\nZoë,007,1.5\nAnn,8001,0\n";
        let refused = import(&format!("{good}Ann,1,1\n")).await?;
        refused.exits(1)?.complains_of(&["nothing was imported", "line 4: UNIQUE"])?;
        ensure!(rows(&cluster, &["select count(*) from people"]).await? == json!([[0]]), "a part was imported");

        let audit = "create table audit (name);
            create trigger noted after INSERT on people begin insert into audit values (new.name); end;
            create trigger on_insert_undone after delete on people begin insert into audit values (old.name); end";
        sql(&cluster, &["--write", audit]).await?.exits(0)?;
        import(good).await?.exits(0)?.complains_of(&["like a new row: noted\n"])?;
        let found = rows(&cluster, &["select name, zip, owes from people order by id"]).await?;
        ensure!(found == json!([["Zoë", "007", 1], ["Ann", "8001", 0]]), "{found}");
        let exported = cluster.replicator(&["export", "people"]).await?.exits(0)?.stdout;
        ensure!(exported.lines().count() == 2 && exported.contains("\"007\""), "{exported}");

        sql(&cluster, &["--write", "create table pets (name text, owner integer references people)"])
            .await?
            .exits(0)?;
        s.file("rows.sql", "INSERT INTO people (id, name) VALUES (7, 'Bob');")?;
        s.file("pets.csv", "name,owner\nRex,7\nTom,8\n")?;
        let both = ["import", &path(s, "pets.csv"), &path(s, "rows.sql")];
        cluster.replicator(&both).await?.exits(1)?.complains_of(&["pets.csv, line 3", "of people", "column owner"])?;
        s.file("pets.csv", "name,owner\nRex,7\n")?;
        cluster.replicator(&both).await?.exits(0)?;
        let found = rows(&cluster, &["select people.name from pets join people on id = owner"]).await?;
        ensure!(found == json!([["Bob"]]), "{found}");

        let odd = "create table odd (k uuid, b blob, n int, v); insert into odd values (x'09', 'cafe', 1.5, '7')";
        sql(&cluster, &["--write", odd]).await?.exits(0)?;
        for format in ["csv", "jsonl"] {
            let printed = sql(&cluster, &["select * from odd", "--format", format]).await?.exits(0)?.stdout;
            cluster.replicator(&["import", &s.file("odd", printed)?.display().to_string()]).await?.exits(0)?;
        }
        let found = rows(&cluster, &["select count(*) from odd group by k, b, n, v"]).await?;
        ensure!(found == json!([[4]]), "an import of printed rows has changed them: {found}");
        Ok(())
    });
}

#[test]
#[ignore = "compiles SQLite, and needs sqlite3: make test-all"]
fn tables_are_queried_corrected_exported_and_imported() {
    scenario(async |s| {
        let limits = ["--request-bytes", "20000", "--output-bytes", "100000"];
        let mut cluster = s.cluster_with(3, &module("bank"), &limits).await?;
        query_and_correct(s, &cluster).await?;
        import_and_export_csv(s, &cluster).await?;
        import_and_export_database(s, &mut cluster).await?;
        cluster.verify().await.map(drop)
    });
}

async fn query_and_correct(s: &Scenario, cluster: &Cluster) -> Result<()> {
    sql(cluster, &[PEOPLE]).await?.exits(1)?.complains_of(&["--write"])?;
    let script =
        format!("-- Two statements.\r\n{PEOPLE};\r\ninsert into people values (1, '=Zoë', '', 0.1 + 0.2);\r\n");
    let from_input = ["sql", "--write", "-o", "json", "--endpoints", &cluster.endpoints()[0]];
    let created = run_with(&replicator(), from_input, &[], script.as_bytes()).await?.exits(0)?.json()?;
    ensure!(created["changes"] == 1, "{created}");
    let (insert, largest) = ("insert into people values (?, 'Ann', ?, null)", i64::MAX.to_string());
    sql(cluster, &["--write", insert, "--param", &largest, "--param", "007"]).await?.exits(0)?;
    let half_wrong = sql(cluster, &["--write", "delete from people; select nonsense"]).await?;
    half_wrong.exits(1)?.complains_of(&["nonsense"])?;

    let select = "select id, name, zip from people order by id";
    let expected = json!([[1, "=Zoë", ""], [i64::MAX, "Ann", "007"]]);
    cluster.replicator(&["snapshot", "save", &path(s, "backup")]).await?.exits(0)?;
    for source in [&[select][..], &[select, "--from", &path(s, "backup")]] {
        let found = rows(cluster, source).await?;
        ensure!(found == expected, "{source:?}: {found}");
    }
    let earlier = rows(cluster, &[select, "--index", &created["log_index"].to_string()]).await?;
    ensure!(earlier == json!([expected[0]]), "{earlier}");
    let first = sql(cluster, &[select, "--limit", "1", "--format", "csv"]).await?.exits(0)?;
    ensure!(first.complains_of(&["only the first"])?.stdout == "\u{feff}id,name,zip\r\n1,'=Zoë,\"\"\r\n");
    let schema = sql(cluster, &["--tables"]).await?.exits(0)?.stdout;
    ensure!(schema.contains("people (id integer primary key"), "{schema}");
    let changes = cluster.replicator(&["log", "changes"]).await?.exits(0)?.stdout;
    ensure!(changes.contains(insert) && changes.contains("\"007\""), "{changes}");

    // The sum needs about ten times the fuel of a user's query, and the endless count more than an operator's.
    cluster.replicator(&["limits", "--query-fuel", "5000000"]).await?.exits(0)?;
    let numbers = "with recursive n(i) as (select 1 union all select i + 1 from n)";
    let sum = rows(cluster, &[&format!("{numbers} select sum(i) from (select i from n limit 30000)")]).await?;
    ensure!(sum == json!([[450_015_000]]), "{sum}");
    sql(cluster, &[&format!("{numbers} select count(*) from n")]).await?.exits(1)?.complains_of(&["--query-fuel"])?;
    sql(cluster, &["select zeroblob(100000)"]).await?.exits(1)?.complains_of(&["--output-bytes"])?;
    Ok(())
}

async fn import_and_export_csv(s: &Scenario, cluster: &Cluster) -> Result<()> {
    let import = async |name: &str, content: &[u8], flags: &[&str]| {
        cluster.replicator(&[&["import", &s.file(name, content)?.display().to_string()], flags].concat()).await
    };
    let many: String = (0..3_000).map(|n| format!("p{n};0{0};1.{0:03},5\r\n", n % 1_000)).collect();
    let good = format!("Debtors\r\n\r\nName;ZIP;Debt\r\n{many}");
    let refused = import("more.csv", format!("{good}Ann;1;1\r\n").as_bytes(), &["--table", "people"]).await?;
    refused.exits(1)?.complains_of(&["nothing was imported", "line 3004: UNIQUE"])?;
    ensure!(rows(cluster, &["select count(*) from people"]).await? == json!([[2]]), "a part was imported");
    // With so little fuel, the import needs steps, and the update either steps or a long request.
    cluster.replicator(&["limits", "--apply-fuel", "20000000"]).await?.exits(0)?;
    import("People.csv", good.as_bytes(), &[]).await?.exits(0)?;
    let update = async |factor, flags: &[&str]| {
        let text = "update people set debt = debt * ? where length(printf('%.*c', 2000 + id % 2, 'x'))";
        sql(cluster, &[&["--write", text, "--param", factor], flags].concat()).await
    };
    update("0", &["--max-pause", "1ms"]).await?.exits(1)?.complains_of(&["--max-pause"])?;
    update("2", &[]).await?.exits(0)?.complains_of(&["will pause"])?;
    let guard = "create table guard (id); insert into guard select max(id) from people;
        create trigger guarded before update on people when new.id in guard begin select raise(abort, 'not yet'); end";
    sql(cluster, &["--write", guard]).await?.exits(0)?;
    update("0.5", &["--in-steps"]).await?.exits(1)?.complains_of(&["not yet", "--resume"])?;
    sql(cluster, &["--write", "delete from guard"]).await?.exits(0)?.complains_of(&["is unfinished"])?;
    update("0.5", &["--in-steps"]).await?.exits(1)?.complains_of(&["uses people too"])?;
    update("0.5", &["--in-steps", "--resume"]).await?.exits(0)?;
    sql(cluster, &["--write", "drop trigger guarded; drop table guard"]).await?.exits(0)?;
    sql(cluster, &["select 1", "--format", "plain-csv", "--semicolons"]).await?.exits(2)?;
    cluster.replicator(&["limits", "--apply-fuel", "1000000000"]).await?.exits(0)?;
    let found = rows(cluster, &["select count(*), max(zip), max(debt) from people where name like 'p%'"]).await?;
    ensure!(found == json!([[3_000, "0999", 1_999.5]]), "{found}");

    let before = cluster.replicator(&["export", "people"]).await?.exits(0)?.stdout;
    ensure!(before.lines().count() == 3_002 && before.contains("0.30000000000000004"), "{before:.300}");
    let csv = cluster.replicator(&["export", "people", "--semicolons"]).await?.exits(0)?.stdout;
    let notes = "create table notes (person references people on delete cascade); insert into notes values (1)";
    sql(cluster, &["--write", notes]).await?.exits(0)?;
    for without_key in [&b"name\nEve\n"[..], b"id,name\n,Eve\n"] {
        import("people.csv", without_key, &["--replace"]).await?.exits(1)?.complains_of(&["other parents"])?;
    }
    import("people.csv", csv.as_bytes(), &["--replace", "--yes"]).await?.exits(0)?;
    ensure!(cluster.replicator(&["export", "people"]).await?.exits(0)?.stdout == before, "the rows have changed");
    ensure!(rows(cluster, &["select * from notes"]).await? == json!([[1]]), "the child is gone");
    Ok(())
}

/// Creates objects that `file` lacks, of which only one has rows of its own, and answers the import's question with no,
/// and with Ctrl-C.
async fn decline_loss_of_newer_table(cluster: &Cluster, file: &str) -> Result<()> {
    let newer = "create table [new keys] as select 7; create table unused (id); create view constant as select 1";
    sql(cluster, &["--write", newer]).await?.exits(0)?;
    let import = format!("'{}' import '{file}' --replace </dev/null", replicator().display());
    for keys in ["n\n", "y\x03"] {
        // `script` gives the command a terminal.
        let mut terminal = Command::new("script");
        terminal.args(["--quiet", "--return", "--command", &import, "/dev/null"]).kill_on_drop(true);
        terminal.env("REPLICATOR_ENDPOINTS", cluster.endpoints().join(","));
        let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let (mut screen, mut shown) = (terminal.stdout.take().context("no output")?, Vec::new());
        while !shown.ends_with(b"[y/N] ") {
            ensure!(screen.read_buf(&mut shown).await? > 0, "it doesn't ask: {}", String::from_utf8_lossy(&shown));
        }
        terminal.stdin.as_mut().context("no input")?.write_all(keys.as_bytes()).await?;
        ensure!(terminal.wait().await?.code() == Some(1), "the import has gone on");
    }
    ensure!(rows(cluster, &["select * from [new keys]"]).await? == json!([[7]]), "the key is gone");
    Ok(())
}

async fn import_and_export_database(s: &Scenario, cluster: &mut Cluster) -> Result<()> {
    let file = path(s, "bank.sqlite");
    cluster.replicator(&["export", "--file", &file]).await?.exits(0)?;
    let checked = sqlite3(&file, "pragma integrity_check; select count(*) from people").await?;
    ensure!(checked == "ok\n3002\n", "{checked}");
    let chosen = path(s, "people.sqlite");
    cluster.replicator(&["export", "--file", &chosen, "--tables", "People", "--mode", "640"]).await?.exits(0)?;
    let found = sqlite3(
        &chosen,
        "select name, (select count(*) from people) from sqlite_schema where sql not null and name not glob 'sqlite_*'",
    )
    .await?;
    ensure!((&*found, fs::metadata(&chosen)?.mode() & 0o777) == ("people|3002\n", 0o640), "{found}");
    let grow = "insert into people (name) select name || hex(zeroblob(200)) from people";
    sqlite3(&file, &format!("pragma page_size = 1024; vacuum; pragma journal_mode = wal; {grow}")).await?;
    decline_loss_of_newer_table(cluster, &file).await?;
    let original = fs::read(&file)?;
    cluster.replicator(&["import", &file]).await?.exits(1)?.complains_of(&["nothing was imported", "replace"])?;

    // The primary dies after the first of more than a hundred chunks.
    let primary = cluster.wait_primary().await?;
    let logged = cluster.status(primary).await?.last_log_index;
    let import = ["import", &file, "--replace", "--yes"];
    let (imported, killed) = tokio::join!(cluster.replicator(&import), async {
        cluster.wait_status(primary, "has chunks", |status| status.last_log_index > logged + 5).await?;
        cluster[primary].send_kill()
    });
    killed.and(imported)?.exits(0)?.complains_of(&["rows are deleted: account, new keys, notes, people\n"])?;
    cluster.kill(&[primary])?;
    cluster.restart(primary).await?;
    cluster.wait_all_serve().await?;
    let found = rows(cluster, &["select count(*) from people"]).await?;
    ensure!(found == json!([[6_004]]), "{found}");
    ensure!(fs::read(&file).context("the file is gone")? == original, "the file has changed");

    let listed = cluster.replicator(&["log", "changes", "-o", "json"]).await?.exits(0)?.json()?;
    let imports = listed["changes"].as_array().context("no changes")?.iter().filter(|it| it["import_id"] != "");
    let outcomes: Value = imports.map(|import| import["outcome"].clone()).collect();
    ensure!(outcomes == json!(["refused", "done", "done", "refused", "done"]), "{listed}");
    Ok(())
}
