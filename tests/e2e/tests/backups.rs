//! Continuous backups to a folder and to S3: outages, earlier times, keys, pruning, and what operators see.

#[path = "backups/disaster.rs"]
mod disaster;
#[path = "backups/providers.rs"]
mod providers;
#[path = "backups/store.rs"]
pub(crate) mod store;
#[path = "backups/units.rs"]
mod units;

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use replicator_client::proto::{BackupStore, EraseRequest, RollbackModuleRequest, UpgradeEngineRequest};
use replicator_tests::{
    Cluster, DEFAULT_TIMEOUT, Load, Scenario, module, python, replicator, run, run_command, scenario, source,
    wait_until, wait_until_within,
};
use serde_json::Value;

use self::store::{Kind, TestStore};

/// Returns the age of the backup as the first node reports it.
async fn age(cluster: &Cluster) -> Result<Duration> {
    let backup = cluster.status(0).await?.backup.context("no backup has reported")?;
    Ok(Duration::from_millis(backup.age_ms.context("the backup has never been complete")?))
}

/// Waits until the first node says that all writes so far are in the store.
pub(crate) async fn wait_backed_up(cluster: &Cluster) -> Result<()> {
    let began = Instant::now();
    wait_until_within(3 * DEFAULT_TIMEOUT, "the backup is complete", async || {
        let (waited, age) = (began.elapsed(), age(cluster).await?);
        // The node takes the report for as much newer as it was under way.
        ensure!(age + Duration::from_millis(300) < waited, "it is {age:?} old");
        Ok(())
    })
    .await
}

/// Waits until `status` shows a fault of this `kind`, or none if that is empty.
async fn wait_for_fault(cluster: &Cluster, kind: &str) -> Result<()> {
    wait_until("the faults of the backup", async || {
        let stores = cluster.status(0).await?.backup_stores;
        let faults = &stores.first().context("no store is known")?.faults;
        ensure!(faults.iter().any(|fault| fault.kind == kind) || kind.is_empty() && faults.is_empty(), "{faults:?}");
        Ok(())
    })
    .await
}

/// Waits for a fault, and ends it with `backup accept`.
async fn accept_fault(cluster: &Cluster, kind: &str) -> Result<()> {
    wait_for_fault(cluster, kind).await?;
    cluster.replicator(&["backup", "accept"]).await?.exits(0)?;
    wait_for_fault(cluster, "").await
}

/// Adds 1 to a counter. Returns a time between this write and the next one.
async fn add(cluster: &Cluster) -> Result<String> {
    cluster.replicator(&["call", "add a 1"]).await?.exits(0)?;
    Ok(Timestamp::now().to_string())
}

async fn listed(store: &TestStore) -> Result<Value> {
    Ok(store.run("list", &[]).await?.exits(0)?.json()?["histories"][0].take())
}

async fn store_and_counter(s: &Scenario, kind: Kind) -> Result<(TestStore, Cluster)> {
    Ok((TestStore::new(s, kind).await?, s.cluster(1, &module("counter")).await?))
}

/// Loses the first node, restores it with `flags`, and checks the counter.
async fn expect_restored(store: &TestStore, cluster: &mut Cluster, flags: &[&str], count: u64) -> Result<()> {
    cluster[0].kill()?;
    cluster.wipe(0)?;
    store.restore(cluster, flags).await?;
    let found = cluster.counter_at(0, "a").await?;
    ensure!(found == count, "{flags:?} restores {found} writes, not {count}");
    Ok(())
}

#[test]
#[ignore = "a further case: make test-all"]
fn first_write_after_an_outage_is_restored_by_its_own_time() {
    scenario(async |s| {
        let (store, mut cluster) = (TestStore::new(s, Kind::Folder).await?, s.cluster(3, &module("counter")).await?);
        let mut follow = store.follow(&cluster, &[])?;
        store.wait_for_note("stored a base").await?;
        add(&cluster).await?;
        cluster.kill(&[0, 1])?;
        cluster[2].pause()?; // A silent voter delays the comparison of clocks.
        let during = Timestamp::now().to_string();
        cluster[0].start(&[])?;
        cluster[1].start(&[])?;
        run(&replicator(), ["call", "add a 1", "--endpoints", &cluster.endpoints()[0]], &[]).await?.exits(0)?;
        let after = Timestamp::now().to_string();
        cluster[2].resume()?;
        add(&cluster).await?;
        wait_backed_up(&cluster).await?;
        follow.kill().await?;
        cluster.kill(&[1, 2])?;
        expect_restored(&store, &mut cluster, &["--until", &during], 1).await?;
        expect_restored(&store, &mut cluster, &["--until", &after], 2).await
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn erasure_before_the_first_report_to_a_restarted_node_leaves_no_gap() {
    scenario(async |s| {
        let (store, mut cluster) = store_and_counter(s, Kind::Folder).await?;
        let mut follow = store.follow(&cluster, &[])?;
        wait_backed_up(&cluster).await?;
        follow.kill().await?;
        let before = add(&cluster).await?;
        cluster[0].kill()?;
        cluster.restart(0).await?;
        let erased = cluster
            .client()?
            .admin(&cluster.endpoints()[0])
            .await?
            .erase(EraseRequest::default())
            .await?
            .into_inner()
            .log_index;
        cluster.wait_status(0, "an image", |status| status.snapshot_log_index >= erased).await?;
        let _follow = store.follow(&cluster, &[])?;
        wait_backed_up(&cluster).await?;
        cluster.wait_status(0, "the log is purged", |status| status.purged_log_index >= erased).await?;
        expect_restored(&store, &mut cluster, &["--until", &before], 1).await
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn crash_right_after_a_new_base_leaves_no_gap() {
    scenario(async |s| {
        let (store, cluster) = store_and_counter(s, Kind::Folder).await?;
        let mut follow = store.follow(&cluster, &[])?;
        store.wait_for_note("the backup begins").await?;
        let _load = Load::unpaced(&cluster, 0).await?;
        cluster.replicator(&["erase"]).await?.exits(0)?;
        let bases = fs::read_dir(&store.location)?.next().context("no history")??.path().join("base");
        wait_until("a second base is stored", async || {
            ensure!(
                fs::read_dir(&bases)?.flatten().filter(|part| part.path().to_string_lossy().ends_with("-of-1")).count()
                    > 1,
                "there is one"
            );
            Ok(())
        })
        .await?;
        follow.kill().await?;
        let spans = listed(&store).await?["restorable"].take();
        ensure!(spans.as_array().map(Vec::len) == Some(1), "{spans}");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn folder_that_was_away_for_long_has_a_gap() {
    scenario(async |s| outlast_the_log(s, Kind::Folder).await);
}

#[test]
#[ignore = "needs MinIO"]
fn s3_that_was_away_for_long_has_a_gap() {
    scenario(async |s| outlast_the_log(s, Kind::Minio).await);
}

async fn outlast_the_log(s: &Scenario, kind: Kind) -> Result<()> {
    let mut store = TestStore::new(s, kind).await?;
    let mut cluster = s.prepare_with(1, 0, "[images]\nreserved_log_bytes = 0\n").await?;
    cluster.start_all().await?;
    cluster.init(&module("counter"), &[]).await?;
    let _follow = store.follow(&cluster, &[])?;
    store.wait_for_note("the backup begins").await?;
    let before = add(&cluster).await?;
    add(&cluster).await?;
    wait_backed_up(&cluster).await?;
    store.leave().await?;
    add(&cluster).await?;
    wait_for_fault(&cluster, "upload").await?;
    let within = add(&cluster).await?;
    let last = cluster.status(0).await?.applied_log_index;
    for _ in 0..2 {
        add(&cluster).await?;
        cluster.replicator(&["snapshot", "take", "n1"]).await?.exits(0)?;
    }
    cluster.wait_status(0, "the log is purged", |status| status.purged_log_index >= last).await?;
    store.come_back()?;
    wait_backed_up(&cluster).await?;
    add(&cluster).await?;
    wait_backed_up(&cluster).await?;
    let verified = store.run("verify", &[]).await?.exits(0)?.json()?;
    let spans = &listed(&store).await?["restorable"];
    ensure!(
        spans.as_array().map(Vec::len) == Some(2) && *spans == verified["histories"][0]["restorable"],
        "{spans}, {verified}"
    );

    cluster[0].kill()?;
    let config = cluster[0].config.display().to_string();
    store.run("restore", &["--config", &config]).await?.exits(1)?.complains_of(&["isn't empty"])?;
    cluster.wipe(0)?;
    store.run("restore", &["--config", &config, "--until", &within]).await?.exits(2)?.complains_of(&["gap"])?;
    let restored = store.restore(&mut cluster, &[]).await?.json()?["restored"].take();
    cluster.expect_counter("a", 7).await?;

    // The command follows the restored cluster into a second history, and leaves the first one alone.
    wait_backed_up(&cluster).await?;
    cluster[0].kill()?;
    cluster.wipe(0)?;
    let lineage = verified["histories"][0]["lineage"].as_str().context("no lineage")?;
    let second = store.restore(&mut cluster, &[]).await?.json()?["saved"].take();
    ensure!(second["cluster_id"] == restored["cluster_id"], "{second} isn't from {restored}");
    cluster[0].kill()?;
    cluster.wipe(0)?;
    store.restore(&mut cluster, &["--lineage", lineage, "--until", &before]).await?;
    cluster.expect_counter("a", 1).await
}

#[test]
#[ignore = "a further case: make test-all"]
fn lost_piece_and_damaged_base_are_replaced() {
    scenario(async |s| {
        let (store, mut cluster) = store_and_counter(s, Kind::Folder).await?;
        let _follow = store.follow(&cluster, &[])?;
        store.wait_for_note("the backup begins").await?;
        add(&cluster).await?;
        wait_backed_up(&cluster).await?;
        let history = fs::read_dir(&store.location)?.next().context("no history")??.path();
        let base = fs::read_dir(history.join("base"))?.next().context("no base")??.path();
        fs::write(base, "cut")?;
        add(&cluster).await?;
        fs::rename(history.join("log"), s.dir().join("unmounted"))?;
        store.wait_for_note("checksum is wrong").await?;
        wait_until("a new base is stored", async || {
            ensure!(
                store.run("verify", &[]).await?.exits(3)?.json()?["histories"][0]["restorable"][0].is_object(),
                "none is"
            );
            Ok(())
        })
        .await?;
        expect_restored(&store, &mut cluster, &[], 2).await
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn cluster_that_was_set_back_does_not_continue_the_stored_log() {
    scenario(async |s| set_cluster_back(s, true).await);
}

#[test]
#[ignore = "a further case: make test-all"]
fn cluster_that_was_set_back_does_not_continue_the_stored_base() {
    scenario(async |s| set_cluster_back(s, false).await);
}

#[test]
#[ignore = "a further case: make test-all"]
fn restarted_node_remembers_a_failed_verification_and_a_store_whose_disk_is_missing() {
    scenario(async |s| {
        let (store, mut cluster) = store_and_counter(s, Kind::Folder).await?;
        let mut follow = store.follow(&cluster, &[])?;
        wait_backed_up(&cluster).await?;
        follow.kill().await?;
        let history = fs::read_dir(&store.location)?.next().context("no history")??.path();
        let base = fs::read_dir(history.join("base"))?.next().context("no base")??.path();
        let (intact, endpoint) = (fs::read(&base)?, cluster.endpoints().remove(0));
        fs::write(&base, "cut")?;
        store.run("verify", &["--endpoints", &endpoint]).await?.exits(3)?;
        cluster[0].kill()?;
        cluster.restart(0).await?;
        let status = cluster.replicator(&["status"]).await?.exits(0)?.stdout;
        ensure!(status.contains("with 1 fault") && status.contains("checksum is wrong"), "{status}");
        fs::write(&base, intact)?;
        store.run("verify", &["--endpoints", &endpoint]).await?.exits(0)?;
        wait_for_fault(&cluster, "").await?;

        fs::rename(&store.location, s.dir().join("unmounted"))?;
        follow = store.follow(&cluster, &[])?;
        add(&cluster).await?;
        wait_for_fault(&cluster, "loss").await?;
        ensure!(!fs::exists(&store.location)?, "a new store has begun in the mount point");
        accept_fault(&cluster, "loss").await?;
        follow.kill().await?;
        cluster.replicator(&["backup", "forget", &format!("{}/", store.location)]).await?.exits(0)?;
        ensure!(cluster.status(0).await?.backup.is_none(), "the node still expects a backup");
        expect_restored(&store, &mut cluster, &[], 1).await?;
        wait_for_fault(&cluster, "behind").await?;

        // The loss of the restored node's new history isn't hidden by the old one.
        let old = fs::read_dir(&store.location)?.next().context("no history")??.path();
        follow = store.follow(&cluster, &[])?;
        wait_backed_up(&cluster).await?;
        follow.kill().await?;
        let new = fs::read_dir(&store.location)?.flatten().find(|it| it.path() != old).context("no new history")?;
        for kind in fs::read_dir(new.path())?.flatten().filter(|kind| kind.file_name() != "label") {
            fs::remove_dir_all(kind.path())?;
        }
        store.run("verify", &[]).await?.exits(1)?.complains_of(&["newest history"]).map(drop)
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn cluster_hears_only_of_verifications_that_judge_its_keep() {
    scenario(async |s| {
        let (store, cluster) = store_and_counter(s, Kind::Folder).await?;
        let endpoint = cluster.endpoints().remove(0);
        let verify = async |keep: &[&str]| store.run("verify", &[keep, &["--endpoints", &endpoint]].concat()).await;
        let mut follow = store.follow(&cluster, &["--keep", "30d", "--no-prune"])?;
        wait_backed_up(&cluster).await?;
        let history = fs::read_dir(&store.location)?.next().context("no history")??.path();
        let first_base = fs::read_dir(history.join("base"))?.next().context("no base")??.path();
        cluster.replicator(&["erase"]).await?.exits(0)?;
        wait_until("a second base is stored", async || {
            ensure!(store.notes()?.matches("stored a base").count() > 1, "there is one");
            Ok(())
        })
        .await?;
        fs::write(first_base, "cut")?;
        verify(&["--keep", "60d"]).await?.exits(3)?.complains_of(&["may be older"])?;
        wait_for_fault(&cluster, "").await?;
        verify(&[]).await?.exits(3)?;
        verify(&["--keep", "1ms"]).await?.exits(0)?.complains_of(&["keeps more times"])?;
        wait_for_fault(&cluster, "verify").await?;

        follow.kill().await?;
        let _follow = store.follow(&cluster, &["--keep", "1ms", "--no-prune"])?;
        wait_for_fault(&cluster, "keep").await?;
        cluster.replicator(&["backup", "accept"]).await?.exits(0)?;
        verify(&[]).await?.exits(0)?;
        wait_for_fault(&cluster, "").await
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn replica_learns_of_a_verification_that_it_has_missed_and_forget_heeds_the_variable() {
    scenario(async |s| {
        let (store, mut cluster) = (TestStore::new(s, Kind::Folder).await?, s.cluster(3, &module("counter")).await?);
        let _follow = store.follow(&cluster, &[])?;
        wait_backed_up(&cluster).await?;
        let (second, endpoints) = (s.dir().join("second").display().to_string(), cluster.endpoints().join(","));
        let mut follow = store.command(&["backup", "follow", &second, "--endpoints", &endpoints]).spawn()?;
        cluster.wait_status(0, "two stores", |status| status.backup_stores.len() == 2).await?;
        follow.kill().await?;
        cluster[2].kill()?;
        store.run("verify", &["--endpoints", &endpoints]).await?.exits(0)?;
        cluster.restart(2).await?;
        let is_verified = |store: &BackupStore| store.verification.is_some_and(|it| it.age_ms.is_some());
        cluster.wait_status(2, "the verification", |status| status.backup_stores.iter().any(is_verified)).await?;
        let forget = ["backup", "forget", "--endpoints", &endpoints];
        run(&replicator(), forget, &[("REPLICATOR_BACKUP_STORE", &second)]).await?.exits(0)?;
        let left = cluster.status(0).await?.backup_stores;
        ensure!(left.len() == 1 && left[0].name == store.location, "{left:?}");
        Ok(())
    });
}

async fn set_cluster_back(s: &Scenario, has_pieces: bool) -> Result<()> {
    let (store, mut cluster) = store_and_counter(s, Kind::Folder).await?;
    let copy = s.dir().join("copy");
    cluster[0].kill()?;
    run(Path::new("cp"), [Path::new("-a"), &cluster[0].data_dir, &copy], &[]).await?.exits(0)?;
    cluster.restart(0).await?;
    cluster.replicator(&["call", "add a 100"]).await?.exits(0)?;
    let mut follow = store.follow(&cluster, &[])?;
    wait_backed_up(&cluster).await?;
    if has_pieces {
        add(&cluster).await?;
        wait_backed_up(&cluster).await?;
    }
    follow.kill().await?;
    cluster[0].kill()?;
    cluster.wipe(0)?;
    fs::rename(copy, &cluster[0].data_dir)?;
    cluster.restart(0).await?;
    for _ in 0..5 {
        add(&cluster).await?;
    }
    let _follow = store.follow(&cluster, &[])?;
    wait_for_fault(&cluster, "foreign").await?;
    run(&replicator(), ["sql", "select 1", "--from", &store.location], &[])
        .await?
        .exits(2)?
        .complains_of(&["--lineage"])?;
    accept_fault(&cluster, "foreign").await?;
    let histories = store.run("verify", &[]).await?.exits(0)?.json()?["histories"].take();
    ensure!(histories[0]["parent"].is_string() != histories[1]["parent"].is_string(), "{histories}");
    expect_restored(&store, &mut cluster, &[], 5).await
}

#[test]
#[ignore = "a further case: make test-all"]
fn upgrade_of_the_engine_gets_a_base_at_its_barrier() {
    scenario(async |s| {
        let (store, mut cluster) = store_and_counter(s, Kind::Folder).await?;
        let _follow = store.follow(&cluster, &[])?;
        store.wait_for_note("stored a base").await?;
        let before = add(&cluster).await?;
        let upgrade = UpgradeEngineRequest { from_engine: cluster.status(0).await?.engine, to_engine: "next".into() };
        let barrier = cluster
            .client()?
            .admin(&cluster.endpoints()[0])
            .await?
            .upgrade_engine(upgrade)
            .await?
            .into_inner()
            .log_index;
        store.wait_for_note(&format!("(entry {barrier})")).await?;
        let verified = store.run("verify", &[]).await?.exits(1)?.complains_of(&["another wasm engine"])?.json()?;
        let spans = &verified["histories"][0]["restorable"];
        ensure!(spans[0]["last"]["log_index"] == barrier - 1 && spans[1]["first"]["log_index"] == barrier, "{spans}");
        expect_restored(&store, &mut cluster, &["--until", &before], 1).await
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn encrypted_store_is_exported_pruned_and_watched() {
    scenario(async |s| {
        let (store, mut cluster) = (TestStore::new(s, Kind::Folder).await?, s.cluster(1, &module("hall")).await?);
        let key = s.file("key", format!("\u{feff}{}\r\n", "0A".repeat(32)))?.display().to_string();
        let wrong_key = s.file("wrong-key", "0b".repeat(32))?.display().to_string();
        let mut follow = store.follow(&cluster, &["--key-file", &key, "--keep", "1s"])?;
        store.wait_for_note("the backup begins").await?;
        cluster.replicator(&["call", "book", "1-1", "ann"]).await?.exits(0)?;
        let between = Timestamp::now().to_string();
        cluster.replicator(&["call", "book", "1-2", "bob"]).await?.exits(0)?;
        wait_backed_up(&cluster).await?;
        let export = async |flags: &[&str]| {
            run(
                &replicator(),
                [&["export", "seats", "--from", &store.location, "--key-file", &key], flags].concat(),
                &[],
            )
            .await
        };
        let (then, now) = (export(&["--at", &between]).await?.exits(0)?.stdout, export(&[]).await?.exits(0)?.stdout);
        ensure!(then.contains("ann") && !then.contains("bob") && now.contains("bob"), "{then}, {now}");
        for (flags, why) in [(&[][..], "key is missing"), (&["--key-file", &wrong_key], "wrong key")] {
            store.run("verify", flags).await?.exits(2)?.complains_of(&[why])?;
            store
                .run("follow", &[flags, &["--endpoints", &cluster.endpoints()[0]]].concat())
                .await?
                .exits(2)?
                .complains_of(&[why])?;
        }
        store.run("list", &["--key-file", &wrong_key]).await?.exits(2)?.complains_of(&["wrong key"])?;

        let (idle, applied) = (listed(&store).await?, cluster.status(0).await?.applied_log_index);
        cluster.wait_status(0, "a tick", |status| status.applied_log_index > applied).await?;
        wait_backed_up(&cluster).await?;
        ensure!(listed(&store).await? == idle, "ticks were uploaded at once");

        cluster.replicator(&["erase"]).await?.exits(0)?;
        store.wait_for_note("pruned").await?;
        export(&["--at", &between]).await?.exits(2)?.complains_of(&["begins later"])?;
        ensure!(export(&[]).await?.exits(0)?.stdout == now, "pruning has changed the newest state");
        for (key, code) in [(&key, 0), (&wrong_key, 2)] {
            store.run("verify", &["--key-file", key, "--endpoints", &cluster.endpoints()[0]]).await?.exits(code)?;
            wait_for_fault(&cluster, "").await?;
        }

        follow.kill().await?;
        let died_at = Instant::now();
        cluster[0].kill()?;
        cluster.restart(0).await?;
        ensure!(died_at.elapsed() < age(&cluster).await?, "the backup doesn't age");
        let status = cluster.replicator(&["status"]).await?.stdout;
        ensure!(status.contains(" s old") && status.contains(" s ago"), "`status` doesn't show both ages: {status}");
        cluster[0].kill()?;
        let folder = cluster[0].data_dir.display().to_string();
        let report = run(&replicator(), ["recover", "--data-dir", &folder], &[]).await?.exits(2)?.stdout;
        ensure!(report.contains(&format!("backup in {} may have newer writes", store.location)), "{report}");
        let history = fs::read_dir(&store.location)?.next().context("no history")??.file_name();
        ensure!(report.contains(&format!("--lineage {}`", history.display())), "{report}");
        cluster.restart(0).await?;
        cluster.replicator(&["backup", "forget"]).await?.exits(0)?;
        ensure!(cluster.status(0).await?.backup.is_none(), "the node still expects a backup");
        Ok(())
    });
}

#[test]
#[ignore = "needs Python's cryptography"]
fn another_library_decrypts_a_base() {
    scenario(async |s| {
        let (store, cluster) = store_and_counter(s, Kind::Folder).await?;
        let (key, snapshot) = (s.file("key", "1f".repeat(32))?, s.dir().join("decrypted"));
        let _follow = store.follow(&cluster, &["--key-file", &key.display().to_string()])?;
        store.wait_for_note("stored a base").await?;
        let script = source().join("tests/e2e/tests/backups/decrypt.py");
        run(&python()?, [&script, Path::new(&store.location), &key, &snapshot], &[]).await?.exits(0)?;
        run(&replicator(), ["snapshot", "inspect", &snapshot.display().to_string()], &[]).await?.exits(0).map(drop)
    });
}

#[test]
#[ignore = "needs MinIO"]
fn s3_with_more_objects_than_one_listing_is_restored_and_pruned() {
    scenario(async |s| {
        let (store, mut cluster) = store_and_counter(s, Kind::Minio).await?;
        let endpoint = cluster.endpoints().remove(0);
        for (location, password, why) in
            [("s3://backups", "wrong", "SignatureDoesNotMatch"), ("s3://other", "testsecret", "NoSuchBucket")]
        {
            let mut follow = store.command(&["backup", "follow", location, "--endpoints", &endpoint]);
            follow.env("AWS_SECRET_ACCESS_KEY", password);
            run_command(follow, DEFAULT_TIMEOUT).await?.exits(1)?.complains_of(&[why])?;
        }
        let mut follow = store.follow(&cluster, &[])?;
        store.wait_for_note("the backup begins").await?;
        // Each swap begins a piece.
        cluster.replicator(&["module", "activate", &s.next_version(&module("counter"))?]).await?.exits(0)?;
        let mut admin = cluster.client()?.admin(&endpoint).await?;
        for _ in 0..1_010 {
            admin.rollback_module(RollbackModuleRequest::default()).await?;
        }
        wait_backed_up(&cluster).await?;
        follow.kill().await?;
        follow = store.follow(&cluster, &["--keep", "1s"])?;
        add(&cluster).await?;
        wait_backed_up(&cluster).await?;
        let verified = store.run("verify", &[]).await?.exits(0)?.json()?["histories"][0].take();
        ensure!(
            verified["objects"].as_u64() > Some(1_010) && verified["compared_digests"].as_u64() > Some(1_010),
            "{verified}"
        );

        accept_fault(&cluster, "keep").await?;
        cluster.replicator(&["erase"]).await?.exits(0)?;
        wait_until("the old pieces are pruned", async || {
            let left = listed(&store).await?;
            ensure!(left["objects"].as_u64() < Some(5), "{left}");
            Ok(())
        })
        .await?;
        follow.kill().await?;
        expect_restored(&store, &mut cluster, &[], 1).await
    });
}
