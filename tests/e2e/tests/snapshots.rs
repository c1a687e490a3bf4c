//! Tests saving snapshots to a file and restoring them into new clusters, in both modes. The new cluster has exactly
//! the requests acknowledged before the saved position, and another identity. The old cluster continues.

use std::{
    fs::{self, OpenOptions},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use replicator_client::{
    Client,
    proto::{Cursor, NodeState, SubscribeRequest, subscribe_response::Item},
};
use replicator_tests::{
    Cluster, CommandOutput, Load, MODES, OldHistory, Scenario, advance, chat, command_with, module, replicator, run,
    scenario, settle, until_reached, wait_until,
};
use serde_json::{Value, json};

const IMAGES: &str = "[images]\nlog_bytes = 262144\n";

/// Three replicas, and the witnesses of a chain, which aren't started. A restored replica takes writes alone.
async fn blank(s: &Scenario, mode: &str) -> Result<Cluster> {
    s.blank_by(mode, &format!("[chain]\nleast_length = 1\n{IMAGES}")).await
}

async fn cluster(s: &Scenario, mode: &str, of: &str) -> Result<Cluster> {
    s.cluster_by(mode, IMAGES, &module(of), &[]).await
}

/// Saves a snapshot of a running cluster. Returns the command's JSON output.
async fn save(cluster: &Cluster, file: &Path, flags: &[&str]) -> Result<Value> {
    let file = file.display().to_string();
    cluster.replicator(&[&["snapshot", "save", &file, "-o", "json"], flags].concat()).await?.exits(0)?.json()
}

/// Saves a snapshot, and checks that it is up to date and from a follower. Only a new epoch excuses another result.
async fn save_at_follower(cluster: &Cluster, file: &Path) -> Result<Value> {
    until_reached("a follower saves a confirmed state", async || {
        let before = cluster.wait_answers(cluster.wait_primary().await?).await?;
        let saved = save(cluster, file, &[]).await?;
        if saved["up_to_date"] == true && saved["node_id"].as_str().context("no node")? != before.primary_node_id {
            return Ok(Ok(saved));
        }
        cluster.wait_all_serve().await?;
        let after = cluster.wait_answers(cluster.wait_primary().await?).await?;
        ensure!(after.epoch != before.epoch, "the primary was asked, or has not confirmed the state: {saved}");
        fs::remove_file(file)?;
        Ok(Err(saved.to_string()))
    })
    .await
}

/// Runs `replicator snapshot restore` for a node.
async fn restore(cluster: &Cluster, index: usize, file: &Path, flags: &[&str]) -> Result<CommandOutput> {
    let (file, config) = (file.display().to_string(), cluster[index].config.display().to_string());
    let args = ["snapshot", "restore", &file, "--config", &config, "-o", "json"];
    run(&replicator(), args.into_iter().chain(flags.iter().copied()), &[]).await
}

/// Creates a running cluster from a saved file, as described in docs/operations/backup.md.
async fn restore_cluster(cluster: &mut Cluster, mode: &str, file: &Path) -> Result<Value> {
    let flags: &[&str] = if mode == "chain" { &["--witness", "w1,w2"] } else { &[] };
    let told = restore(cluster, 0, file, flags).await?.exits(0)?.json()?;
    cluster[0].start(&[])?;
    cluster.wait_primary_among(&[0]).await?;
    Ok(told)
}

/// Starts the other nodes, and waits until all of them are voters.
async fn join(cluster: &mut Cluster) -> Result<()> {
    for index in 1..cluster.len() {
        cluster[index].start(&[])?;
    }
    cluster.wait_all_serve().await?;
    let nodes = cluster.len();
    wait_until("all of them vote, and nobody else has a place", async || {
        let members = cluster.status(0).await?.members;
        ensure!(members.len() == nodes && members.iter().all(|member| member.voter), "{members:?}");
        Ok(())
    })
    .await
}

/// All events that a node has kept, up to a log index.
async fn pushes_up_to(cluster: &Cluster, index: usize, last: u64) -> Result<Vec<String>> {
    let lineage = cluster.status(index).await?.lineage;
    let after = Some(Cursor { lineage, log_index: 1, ordinal: u32::MAX });
    let request = SubscribeRequest { topics: vec!["counters".into()], after, ..SubscribeRequest::default() };
    let mut events = cluster.node(index).await?.subscribe(request).await?.into_inner();
    let mut pushes = Vec::new();
    loop {
        match events.message().await?.and_then(|message| message.item).context("the events ended")? {
            Item::Push(push) if push.cursor.is_some_and(|at| at.log_index <= last) => {
                pushes.push(String::from_utf8_lossy(&push.payload).into_owned());
            }
            Item::Progress(at) if at.log_index < last => {}
            _ => return Ok(pushes),
        }
    }
}

/// Saves a snapshot from a follower under load, and restores it into a cluster of another mode.
async fn check_save_and_restore(s: &Scenario, from: &str, to: &str) -> Result<()> {
    let what = || format!("saved in {from} mode, restored in {to} mode");
    let old = cluster(s, from, "counter").await?;
    let writes = Load::unpaced(&old, 0).await?;
    let loads = Load::several(&old, 1).await?;
    let history = OldHistory::take(&old, 1).await?;
    writes.advance(200).await?;
    let (before, file) = (writes.acknowledged() as usize, s.dir().join(format!("{from}-{to}")));
    let saved = save_at_follower(&old, &file).await?;
    let position = saved["log_index"].as_u64().context("no index")?;
    ensure!(saved["mode"] == from, "{saved}");
    writes.advance(50).await?;
    advance(&loads, 50).await?;
    let written = writes.stop().await?;
    let expected = written.iter().filter(|index| **index <= position).count();
    ensure!(before <= expected && expected < written.len(), "{before} {expected} of {}", written.len());
    let path = file.display().to_string();
    let inspected = run(&replicator(), ["snapshot", "inspect", &path, "-o", "json"], &[]).await?.exits(0)?.json()?;
    for key in ["log_index", "cluster_id", "lineage", "state_digest", "data_sha256", "node_id", "modules"] {
        ensure!(inspected[key] == saved[key] && !saved[key].is_null(), "{key}: {inspected} {saved}");
    }

    let mut new = blank(s, to).await?;
    let told = restore_cluster(&mut new, to, &file).await?;
    ensure!(new.counter_at(0, "written").await? == expected as u64, "{}: not {expected}", what());
    let (old_status, new_status) = (old.status(0).await?, new.status(0).await?);
    ensure!(old_status.cluster_id != new_status.cluster_id, "it is the same cluster");
    ensure!(old_status.lineage != new_status.lineage && new_status.lineage != 0, "it is the same history");
    ensure!(told["restored"]["lineage"] == format!("{:016x}", new_status.lineage), "{told} {new_status:?}");
    history.is_refused(&new, 0).await.with_context(what)?;
    let pushes = pushes_up_to(&new, 0, position).await?;
    let of_writes: Vec<_> = pushes.iter().filter(|push| push.starts_with("written ")).collect();
    ensure!(of_writes.len() == expected, "{} pushes of {expected}", of_writes.len());
    let in_order = of_writes.iter().zip(1..).all(|(push, number)| **push == format!("written {number}"));
    ensure!(in_order, "{}: {of_writes:?}", what());

    // The first node serves alone. The others join under load.
    let more = Load::unpaced(&new, expected as u64).await?;
    more.advance(20).await?;
    join(&mut new).await.with_context(what)?;
    more.advance(20).await?;
    let total = expected + more.stop().await?.len();
    new.expect_counter("written", total as u64).await?;
    new.verify().await?;
    for replica in 0..3 {
        history.is_refused(&new, replica).await.with_context(what)?;
    }
    // The new voters count, so the first node may be killed.
    new.kill(&[0])?;
    let others: Vec<usize> = (1..new.len()).collect();
    new.wait_primary_among(&others).await?;
    let last = Load::unpaced(&new, total as u64).await?;
    last.advance(20).await?;
    new.restart(0).await?;
    last.stop().await?;
    // The old cluster wasn't affected.
    settle(&old, loads).await?;
    old.expect_counter("written", written.len() as u64).await?;
    ensure!(old.status(1).await?.lineage == old_status.lineage, "the old cluster's history is another one");
    Ok(())
}

#[test]
#[ignore = "takes long: make test-all"]
fn snapshot_of_a_majority_restores_a_chain() {
    scenario(async |s| check_save_and_restore(s, "majority", "chain").await);
}

#[test]
fn snapshot_of_a_chain_restores_a_majority() {
    scenario(async |s| check_save_and_restore(s, "chain", "majority").await);
}

/// A request to the journal module.
fn append(number: u64) -> String {
    let hash = |bytes: &[u8]| {
        bytes
            .iter()
            .fold(0xcbf2_9ce4_8422_2325, |hash: u64, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
    };
    let body = format!("w {number} x");
    format!("append {body} {:016x}", hash(body.as_bytes()))
}

#[test]
#[ignore = "a further case: make test-all"]
fn journal_restored_as_it_was_before_a_mistake_is_complete_and_continues() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let old = cluster(s, mode, "journal").await?;
            let session = old.client()?.open_session(None).await?;
            for number in 0..300 {
                if number % 100 == 50 && number < 200 {
                    // With the second image, the node deletes the log before the first one.
                    old.replicator(&["snapshot", "take", "n3"]).await?.exits(0)?;
                }
                session.execute(append(number)).await?;
            }
            // The nodes estimate each other's clocks, so their time differs from this machine's by up to the time that a
            // question takes.
            tokio::time::sleep(Duration::from_secs(1)).await;
            let now = run(Path::new("date"), ["--utc", "+%FT%T.%6NZ"], &[]).await?.exits(0)?.stdout;
            tokio::time::sleep(Duration::from_secs(1)).await;
            let mut last = 0;
            for number in 300..310 {
                last = session.execute(append(number)).await?.log_index.0;
            }
            old.wait_status(2, "has the mistake in its log", |status| status.applied_log_index >= last).await?;
            let file = s.dir().join(mode);
            let path = file.display().to_string();
            let too_early = ["snapshot", "save", &path, "--until", "2020-02-02 02:02"];
            old.replicator(&too_early)
                .await?
                .exits(2)?
                .complains_of(&["the state of 2020-02-02 02:02:00 UTC", "n1: its log begins later"])?;
            let saved = save(&old, &file, &["--node", "n3", "--until", now.trim()]).await?;
            ensure!(saved["mode"] == mode && saved["node_id"] == "n3" && saved["up_to_date"].is_null(), "{saved}");
            let mut new = blank(s, mode).await?;
            restore_cluster(&mut new, mode, &file).await?;
            join(&mut new).await?;
            let runs = async |cluster: &Cluster, index: usize| {
                let client = cluster.client_of(index)?;
                let answer = client.query("runs w", replicator_client::Consistency::Linearizable, None).await?;
                anyhow::Ok(String::from_utf8_lossy(&answer.response).into_owned())
            };
            let session = new.client()?.open_session(None).await?;
            ensure!(runs(&new, 0).await? == "0 0+300", "{mode}: {}", runs(&new, 0).await?);
            for number in 300..320 {
                session.execute(append(number)).await?;
            }
            for index in 0..3 {
                ensure!(runs(&new, index).await? == "0 0+320", "{mode}: {}", runs(&new, index).await?);
                ensure!(runs(&old, index).await? == "0 0+310", "{mode}: {}", runs(&old, index).await?);
            }
            new.verify().await?;
        }
        Ok(())
    });
}

/// Runs `chat` as this user.
async fn as_user(s: &Scenario, cluster: &Cluster, name: &str, args: &[&str]) -> Result<CommandOutput> {
    let state = s.dir().join(format!("home-of-{name}")).display().to_string();
    let endpoints = cluster.endpoints().join(",");
    let environment = [
        ("CHAT_ENDPOINTS", endpoints.as_str()),
        ("CHAT_STATE_DIR", &state),
        ("CHAT_PASSWORD", name),
        ("CHAT_DEADLINE", "20"),
    ];
    run(&chat(), [&["-o", "json"], args].concat(), &environment).await
}

#[test]
#[ignore = "takes long: make test-all"]
fn restored_chat_keeps_messages_and_requires_a_new_login() {
    scenario(async |s| {
        for mode in s.one_of(MODES) {
            let old = cluster(s, mode, "chat").await?;
            for name in ["alice", "bob"] {
                for command in ["register", "login"] {
                    as_user(s, &old, name, &[command, name]).await?.exits(0)?;
                }
            }
            for number in 1..=5 {
                as_user(s, &old, "alice", &["send", "bob", &format!("message {number}")]).await?.exits(0)?;
            }
            let file = s.dir().join(mode);
            save(&old, &file, &[]).await?;
            as_user(s, &old, "alice", &["send", "bob", "after the save"]).await?.exits(0)?;
            let mut new = blank(s, mode).await?;
            restore_cluster(&mut new, mode, &file).await?;
            join(&mut new).await?;
            // The login belongs to the old history. After a new login everything works.
            as_user(s, &new, "bob", &["messages"]).await?.exits(1)?;
            as_user(s, &new, "bob", &["login", "bob"]).await?.exits(0)?;
            let messages = as_user(s, &new, "bob", &["messages"]).await?.exits(0)?.stdout;
            let there = (1..=5).all(|number| messages.contains(&format!("message {number}")));
            ensure!(there && !messages.contains("after the save"), "{mode}: {messages}");
            fs::remove_dir_all(s.dir().join("home-of-alice"))?;
            fs::remove_dir_all(s.dir().join("home-of-bob"))?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn original_and_restored_clusters_refuse_each_other() {
    scenario(async |s| {
        let mut old = cluster(s, "majority", "counter").await?;
        let loads = Load::several(&old, 1).await?;
        advance(&loads, 50).await?;
        let file = s.dir().join("saved");
        save(&old, &file, &[]).await?;
        // The new node's configuration still has nodes of the old cluster as its peers.
        let mut new = blank(s, "majority").await?;
        new[0].configure([&old[1], &old[2]].into_iter(), "mode = \"majority\"\n")?;
        restore_cluster(&mut new, "majority", &file).await?;
        wait_until("the new node was refused by the old ones", async || {
            let log = new[0].log_since(0)?;
            let told = |name: &str| log.contains(&format!("refuses: {name} belongs to cluster"));
            ensure!(told("n2") && told("n3"), "{log}");
            Ok(())
        })
        .await?;
        // An old node has a node of the new cluster as its peer.
        old.kill(&[2])?;
        let since = old[2].log_bytes();
        old[2].configure([&new[0], &old[1]].into_iter(), "mode = \"majority\"\n")?;
        old.restart(2).await?;
        wait_until("it has found the n1 of its own cluster", async || {
            let log = old[2].log_since(since)?;
            ensure!(log.contains("caught up"), "{log}");
            Ok(())
        })
        .await?;
        advance(&loads, 50).await?;
        Load::unpaced(&new, 0).await?.advance(20).await?;
        ensure!(old.counter_at(1, "written").await? == 0, "the new cluster's writes are in the old one");
        let (old_members, new_members) = (old.status(1).await?.members, new.status(0).await?.members);
        let voters = |members: &[replicator_client::proto::Member]| members.iter().filter(|m| m.voter).count();
        ensure!((voters(&old_members), voters(&new_members)) == (3, 1), "{old_members:?} {new_members:?}");
        for load in loads {
            load.settle(&old).await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "takes long: make test-all"]
fn killed_restore_is_resumed_by_the_same_command() {
    scenario(async |s| {
        let old = cluster(s, "chain", "counter").await?;
        let session = old.client()?.open_session(None).await?;
        let pipeline = session.pipeline(64).await?;
        let mut outcomes = Vec::new();
        for number in 0..2_000 {
            outcomes.push(pipeline.submit(format!("add {}{number} {number}", "x".repeat(55))).await?);
        }
        for outcome in outcomes {
            outcome.await?;
        }
        let file = s.dir().join("saved");
        save(&old, &file, &[]).await?;
        let last = format!("{}1999", "x".repeat(55));
        let mut killed_amid = 0;
        // Kills the restore as soon as each of these files exists.
        for (round, sign) in
            ["lock", "meta", "modules", "snapshots", "snapshots/receiving.image", "log", "configuration"]
                .into_iter()
                .enumerate()
        {
            let mode = MODES[round % 2];
            let mut new = blank(s, if sign == "configuration" { "chain" } else { mode }).await?;
            let flags: &[&str] = if new.len() > 3 { &["--witness", "w1,w2"] } else { &[] };
            let config = new[0].config.display().to_string();
            let args = ["snapshot", "restore", &file.display().to_string(), "--config", &config].map(str::to_owned);
            let mut command =
                command_with(&replicator(), args.into_iter().chain(flags.iter().map(|f| (*f).to_owned())), &[]);
            let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
            let sign = new[0].data_dir.join(sign);
            while !sign.exists() && child.try_wait()?.is_none() {
                std::hint::spin_loop();
            }
            let _ = child.kill();
            let finished = child.wait()?.success();
            let begun = new[0].data_dir.join("meta").exists() && !finished;
            if begun {
                let since = new[0].log_bytes();
                new[0].start(&[])?;
                // Either the restore was killed after its last step, or the folder isn't a node's yet.
                let told = wait_until("it ends, or serves", async || {
                    if let Ok(status) = new.status(0).await {
                        ensure!(status.state() == NodeState::Primary, "{status:?}");
                        return Ok(None);
                    }
                    let log = new[0].log_since(since)?;
                    ensure!(log.contains("has not ended"), "{log}");
                    Ok(Some(log))
                })
                .await?;
                if let Some(log) = told {
                    killed_amid += 1;
                    new[0].wait_for_exit_code(1, since, &["replicator snapshot restore"]).await.with_context(|| log)?;
                    let told = restore(&new, 0, &file, flags).await?.exits(0)?;
                    told.complains_of(&["carried on"])?;
                } else {
                    new.kill(&[0])?;
                }
            } else if !finished {
                restore(&new, 0, &file, flags).await?.exits(0)?;
            }
            new[0].start(&[])?;
            new.wait_primary_among(&[0]).await?;
            ensure!(new.counter_at(0, &last).await? == 1_999, "something is missing");
        }
        ensure!(killed_amid >= 2, "only {killed_amid} of 7 were killed amid their work");
        Ok(())
    });
}

fn flip(file: &Path, at: u64) -> Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(file)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    Ok(file.write_all_at(&[byte[0] ^ 1], at)?)
}

#[test]
#[ignore = "a further case: make test-all"]
fn invalid_restore_arguments_are_refused_without_changes() {
    scenario(async |s| {
        let mut old = cluster(s, "chain", "counter").await?;
        let writes = Load::unpaced(&old, 0).await?;
        writes.advance(50).await?;
        let written = writes.stop().await?.len() as u64;
        let (file, copy) = (s.dir().join("saved"), s.dir().join("copy"));
        let path = |path: &PathBuf| path.display().to_string();
        save(&old, &file, &[]).await?;
        let again = ["snapshot", "save", &path(&file)];
        old.replicator(&again).await?.exits(2)?.complains_of(&["exists already", "--force"])?;
        old.replicator(&[&again[..], &["--node", "w1", "--force"]].concat())
            .await?
            .exits(1)?
            .complains_of(&["witness"])?;
        old.replicator(&[&again[..], &["--node", "n9", "--force"]].concat()).await?.exits(1)?.complains_of(&["n9"])?;
        save(&old, &file, &["--force", "--newest"]).await?;
        let nowhere = path(&s.dir().join("no/such/folder/saved"));
        old.replicator(&["snapshot", "save", &nowhere]).await?.exits(1)?.complains_of(&["can't create"])?;

        // A snapshot can also be saved offline, but only from a stopped node, and with the state of its newest image.
        let folder = path(&old[1].data_dir);
        let offline = async |flags: &[&str]| {
            run(&replicator(), [&["snapshot", "save", &path(&copy), "--data-dir", &folder], flags].concat(), &[]).await
        };
        offline(&[]).await?.exits(1)?.complains_of(&["in use by process"])?;
        old.kill(&[1])?;
        offline(&["--index", "1"]).await?.exits(1)?.complains_of(&["no image of index 1"])?;
        let saved_offline = match offline(&["-o", "json"]).await? {
            none if none.code == Some(1) => {
                // This node has never taken an image.
                none.complains_of(&["there is no image in this data directory"])?;
                old.restart(1).await?;
                old.replicator(&["snapshot", "take", "n2"]).await?.exits(0)?;
                old.kill(&[1])?;
                offline(&["-o", "json"]).await?.exits(0)?.json()?
            }
            saved => saved.exits(0)?.json()?,
        };
        ensure!(saved_offline["node_id"] == "n2" && saved_offline["up_to_date"].is_null(), "{saved_offline}");
        old.restart(1).await?;

        // Damaged files are refused with the damaged place, and no folder is created.
        let new = blank(s, "chain").await?;
        let bytes = fs::metadata(&file)?.len();
        let whole = fs::read(&file)?;
        for at in [0, 9, 40, bytes / 3, bytes / 2, bytes - 1] {
            flip(&file, at)?;
            restore(&new, 0, &file, &[]).await?.exits(3)?.complains_of(&["byte ", "Nothing was changed"])?;
            run(&replicator(), ["snapshot", "inspect", &path(&file)], &[]).await?.exits(3)?.complains_of(&["byte "])?;
            flip(&file, at)?;
        }
        for len in [0, 11, 100, bytes / 2, bytes - 1] {
            fs::write(&copy, &whole[..usize::try_from(len)?])?;
            restore(&new, 0, &copy, &[]).await?.exits(3)?.complains_of(&[&format!("byte {len}:"), "ends here"])?;
        }
        let foreign = module("counter");
        restore(&new, 0, &foreign, &[]).await?.exits(3)?.complains_of(&["no saved snapshot"])?;
        restore(&new, 0, &s.dir().join("missing"), &[]).await?.exits(1)?.complains_of(&["missing"])?;

        // Invalid settings are refused, and folders that aren't empty.
        restore(&new, 0, &file, &["--witness", "w9"]).await?.exits(2)?.complains_of(&["w9"])?;
        restore(&new, 0, &file, &["--mode", "majority", "--witness", "w1"])
            .await?
            .exits(2)?
            .complains_of(&["only a chain"])?;
        restore(&new, 0, &file, &["--rejoin"]).await?.exits(2)?.complains_of(&["--rejoin"])?;
        ensure!(!new[0].data_dir.exists(), "a refusal made a folder");
        restore(&old, 0, &file, &[]).await?.exits(1)?.complains_of(&["in use by process"])?;
        old.kill(&[0])?;
        restore(&old, 0, &file, &[]).await?.exits(1)?.complains_of(&["isn't empty", "n1"])?;
        old.restart(0).await?;
        old.expect_counter("written", written).await?;

        // A folder that was restored as a chain can't be started in another mode, or restored again.
        let mut new = new;
        restore(&new, 0, &file, &["--witness", "w1,w2"]).await?.exits(0)?;
        restore(&new, 0, &file, &["--witness", "w1,w2"]).await?.exits(1)?.complains_of(&["isn't empty"])?;
        let since = new[0].log_bytes();
        new[0].start(&["--mode", "majority"])?;
        new[0].wait_for_exit_code(1, since, &["of mode chain"]).await?;
        // A node that is configured as a replica in a witness's place gets an explanation.
        new[0].start(&[])?;
        new.wait_primary_among(&[0]).await?;
        new[3].witness = false;
        new[3].start(&[])?;
        wait_until("the replica in the witness's place is refused", async || {
            let status = new.status(3).await?;
            ensure!(status.state() == NodeState::Blank && status.detail.contains("replicator witness"), "{status:?}");
            Ok(())
        })
        .await?;
        new[3].kill()?;
        new[3].witness = true;
        join(&mut new).await?;
        ensure!(new.counter_at(2, "written").await? == written, "something is missing");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn client_of_the_original_cluster_gets_a_lineage_error_and_restarts() {
    scenario(async |s| {
        let old = cluster(s, "majority", "counter").await?;
        let session = old.client()?.open_session(None).await?;
        session.execute("add x 1").await?;
        let mut events = old.client()?.subscribe(None, ["counters"], None);
        events.established().await?;
        session.execute("add x 1").await?;
        let cursor = events.next().await.context("no event")??.cursor;
        let file = s.dir().join("saved");
        save(&old, &file, &[]).await?;
        let mut new = blank(s, "majority").await?;
        restore_cluster(&mut new, "majority", &file).await?;
        join(&mut new).await?;
        let client: Client = new.client()?;
        let refused = client.subscribe(None, ["counters"], Some(cursor)).next().await;
        let told = format!("{refused:?}");
        ensure!(matches!(refused, Some(Err(replicator_client::Error::LineageMismatch { .. }))), "{told}");
        // The command line refuses the session file of the old cluster, too.
        let kept = s.dir().join("session").display().to_string();
        let call = async |cluster: &Cluster, request: &str| {
            cluster.replicator(&["call", request, "--session", &kept, "-o", "json"]).await
        };
        call(&old, "add x 1").await?.exits(0)?;
        let refused = call(&new, "add x 1").await?.exits(1)?;
        let error: Value = serde_json::from_str(refused.stderr.lines().last().unwrap_or_default())?;
        ensure!(error["error"]["reason"] == json!("LINEAGE_MISMATCH"), "{error}");
        fs::remove_file(&kept)?;
        call(&new, "add x 1").await?.exits(0)?;
        ensure!(new.counter_at(1, "x").await? == 3 && old.counter_at(1, "x").await? == 3, "not what was acknowledged");
        Ok(())
    });
}

#[test]
fn keep_deletes_only_the_files_of_its_cluster() {
    scenario(async |s| {
        let (own, other) = (s.cluster(1, &module("counter")).await?, s.cluster(1, &module("counter")).await?);
        let folder = s.dir().join("saved");
        fs::create_dir(&folder)?;
        let files = [1, 2, 3].map(|year| folder.join(format!("replicator-200{year}-01-01T000000Z.snapshot")));
        save(&own, &files[0], &[]).await?;
        save(&other, &files[1], &[]).await?;
        fs::write(&files[2], "unreadable")?;
        save(&own, &folder, &["--keep", "1"]).await?;
        ensure!(files.map(|file| file.exists()) == [false, true, true], "it has deleted the wrong files");

        let keep = ["--keep", "1"];
        let shared = s.dir().join("shared");
        tokio::try_join!(save(&own, &shared, &keep), save(&other, &shared, &keep))?;
        ensure!(fs::read_dir(&shared)?.count() == 2, "saves of the same second haven't left a file each");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn interrupted_save_leaves_no_file() {
    scenario(async |s| {
        let settings = "mode = \"majority\"\n[images]\ntransfer_bytes_per_sec = 10000\n";
        let mut cluster = s.prepare_with(3, 0, settings).await?;
        cluster.start_all().await?;
        cluster.init(&module("counter"), &[]).await?;
        let folder = s.dir().join("saves");
        fs::create_dir(&folder)?;
        let names = || anyhow::Ok(fs::read_dir(&folder)?.count());
        let (file, endpoints) = (folder.join("saved").display().to_string(), cluster.endpoints().join(","));
        for interrupted in [true, false] {
            let args = ["snapshot", "save", &file, "--node", "n3"];
            let mut command = command_with(&replicator(), args, &[("REPLICATOR_ENDPOINTS", &endpoints)]);
            let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
            wait_until("a part has come", async || {
                ensure!(names()? == 2, "nothing yet"); // The files of the unfinished save.
                Ok(())
            })
            .await?;
            if interrupted {
                rustix::process::kill_process(rustix::process::Pid::from_child(&child), rustix::process::Signal::INT)?;
            } else {
                cluster.kill(&[2])?;
            }
            let status = wait_until("it ends", async || child.try_wait()?.context("it runs")).await?;
            ensure!(status.code() == Some(1) && names()? == 0, "{status}, and {} files", names()?);
        }
        Ok(())
    });
}
