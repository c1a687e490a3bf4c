//! Runs each command that can lose data without a terminal. It must fail and change nothing, unless it has `--yes`.

use std::{collections::BTreeSet, fs};

use anyhow::{Result, ensure};
use replicator_tests::{Cluster, Load, chat, module, run, scenario, source};

use crate::chat::chat_of_schema;

/// Checks that `command` names `loss` and leaves the output of `probe` unchanged, and changes it with `--yes`.
pub(crate) async fn needs_yes(cluster: &Cluster, command: &[&str], loss: &str, probe: &[&str]) -> Result<()> {
    let before = cluster.replicator(probe).await?.exits(0)?.stdout;
    for format in ["table", "json"] {
        let refused = cluster.replicator(&[command, &["-o", format]].concat()).await?;
        refused.exits(1)?.complains_of(&[loss, "no terminal", "--yes"])?;
        ensure!(cluster.replicator(probe).await?.stdout == before, "{command:?} has lost data");
    }
    cluster.replicator(&[command, &["--yes"]].concat()).await?.exits(0)?;
    ensure!(cluster.replicator(probe).await?.stdout != before, "{command:?} --yes has changed nothing");
    Ok(())
}

#[test]
fn every_command_with_yes_has_a_test_without_a_terminal() -> Result<()> {
    let reference = fs::read_to_string(source().join("docs/reference/commands.md"))?;
    let sections = reference.split("\n#").filter(|section| section.contains("`--yes` |"));
    let commands: BTreeSet<_> = sections.filter_map(|text| text.lines().next()?.split("replicator ").nth(1)).collect();
    // The tests of `app-config`, `dev`, `recover`, `upgrade` and the restores are in app_config.rs, typescript.rs,
    // recover.rs, swap.rs and lineages.rs.
    let tested = ["app-config", "dev", "import", "module activate", "module rollback", "recover", "sql", "upgrade"];
    ensure!(commands == tested.into_iter().chain(["backup restore", "snapshot restore"]).collect(), "{commands:?}");
    Ok(())
}

#[test]
fn changes_of_tables_lose_no_rows_unasked() {
    scenario(async |s| {
        let cluster = s.cluster(1, &source().join("statemachine/typescript/tests/app.ts")).await?;
        let create = "create table owner (id integer primary key);
            create table pet (owner references owner on delete cascade)";
        cluster.replicator(&["sql", "--write", create]).await?.exits(0)?;
        let empty = s.dir().join("empty.sqlite").display().to_string();
        cluster.replicator(&["export", "--file", &empty]).await?.exits(0)?;
        let header = s.file("pet.csv", "owner\n")?.display().to_string();
        let owners = s.file("owner.csv", "id\n")?.display().to_string();
        for command in [
            &["sql", "--write", "delete from owner"][..],
            &["sql", "--write", "--in-steps", "delete from owner"],
            &["import", "--replace", &empty],
            &["import", "--replace", &header],
            &["import", "--replace", &owners, &header],
        ] {
            let fill = "insert or ignore into owner values (1); insert into pet values (1)";
            cluster.replicator(&["sql", "--write", fill]).await?.exits(0)?;
            needs_yes(&cluster, command, "pet", &["sql", "select count(*) from pet"]).await?;
        }
        Ok(())
    });
}

#[test]
fn change_that_would_be_rejected_asks_nothing() {
    scenario(async |s| {
        let cluster = s.cluster(1, &source().join("statemachine/typescript/tests/app.ts")).await?;
        let create = "create table owner (id integer primary key, name not null); insert into owner values (1, 'Ann');
            create table pet (owner references owner on delete cascade); insert into pet values (1)";
        cluster.replicator(&["sql", "--write", create]).await?.exits(0)?;
        let orphan = s.file("pet.csv", "owner\n2\n")?.display().to_string();
        let unfit = s.file("unfit.sql", "create table other (id);")?.display().to_string();
        for (command, reason) in [
            (&["sql", "--write", "delete from owner; drop table note"][..], "note"),
            (&["import", "--replace", &orphan], "line 2"),
            (&["import", "--replace", &unfit, "--applied", "1"], "lacks the schema"),
        ] {
            let rejected = cluster.replicator(command).await?.exits(1)?.complains_of(&[reason])?;
            ensure!(!rejected.stderr.contains("--yes"), "{command:?} asks: {}", rejected.stderr);
        }
        let changes = cluster.replicator(&["log", "changes"]).await?.exits(0)?.stdout;
        ensure!(!changes.contains("import data"), "an unconfirmed import has reached the log: {changes}");
        let hint = "pragma foreign_keys = off";
        let rebuild = "create table next (id integer primary key, name); insert into next select * from owner;
            drop table owner; alter table next rename to owner";
        cluster.replicator(&["sql", "--write", rebuild]).await?.exits(1)?.complains_of(&["1 row of pet", hint])?;
        cluster.replicator(&["sql", "--write", &format!("{hint}; {rebuild}")]).await?.exits(0)?;
        let pets = cluster.replicator(&["sql", "select * from pet", "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(pets["rows"] == serde_json::json!([[1]]), "{pets}");
        Ok(())
    });
}

#[test]
fn check_of_a_swap_purges_no_history() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("counter")).await?;
        let check = ["module", "activate", &s.next_version(&module("counter"))?, "--dry-run"];
        let load = Load::unpaced(&cluster, 0).await?;
        load.advance(10_001).await?;
        load.settle(&cluster).await?;
        cluster.replicator(&check).await?.exits(0)?;
        ensure!(cluster.status(0).await?.snapshot_log_index == 0, "an image lets the node purge its log");
        Ok(())
    });
}

#[test]
fn swaps_lose_no_records_unasked() {
    scenario(async |s| {
        let (without_groups, with_groups) = (chat_of_schema(1), chat_of_schema(4).display().to_string());
        let cluster = s.cluster(1, &without_groups).await?;
        let (endpoints, home) = (cluster.endpoints().join(","), s.dir().join("ann").display().to_string());
        let environment =
            [("CHAT_ENDPOINTS", &*endpoints), ("CHAT_STATE_DIR", &home), ("CHAT_PASSWORD", "a long password")];
        run(&chat(), ["register", "ann"], &environment).await?.exits(0)?;
        let older = without_groups.display().to_string();
        for (command, loss) in [
            (&["module", "rollback"][..], "groups: 1 record"),
            (&["module", "activate", &older], "groups: 1 record"),
            (&["module", "rollback", "--skip-check"], "may be lost"),
            (&["module", "activate", &older, "--skip-check"], "may be lost"),
        ] {
            cluster.replicator(&["module", "activate", &with_groups]).await?.exits(0)?;
            for words in ["login ann", "group new Team"] {
                run(&chat(), words.split(' '), &environment).await?.exits(0)?;
            }
            needs_yes(&cluster, command, loss, &["export", "groups"]).await?;
        }
        Ok(())
    });
}
