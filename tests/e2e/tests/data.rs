//! Tests the commands that read a module's data: exports, imports, changes, and the losses of a swap.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Cluster, chat, module, replicator, run, run_with, scenario};
use serde_json::{Value, json};

use crate::chat::chat_of_schema;

async fn json(cluster: &Cluster, args: &[&str]) -> Result<Value> {
    cluster.replicator(&[args, &["-o", "json"]].concat()).await?.exits(0)?.json()
}

/// Returns the rows that `replicator export` prints.
async fn rows(cluster: &Cluster, args: &[&str]) -> Result<Vec<Value>> {
    let printed = cluster.replicator(&[&["export"], args].concat()).await?.exits(0)?.stdout;
    printed.lines().map(|line| serde_json::from_str(line).with_context(|| line.to_owned())).collect()
}

#[test]
fn shop_is_imported_and_exported_live_from_a_backup_and_as_of_a_time() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("shop")).await?;
        let path = |name: &str| s.dir().join(name).display().to_string();
        let register = |name| json!({ "register": { "name": name, "email": "", "country": "CH" } });
        let input = format!("{}\nnonsense\n{}\n", register("Zoë"), register("=1+1"));
        let import = ["call", "--stdin", "--user", "account:ann", "--endpoints", &cluster.endpoints()[0]];
        run_with(&replicator(), import, &[], input.as_bytes()).await?.exits(1)?.complains_of(&["line 2"])?;
        let imported = json(&cluster, &["log", "requests", "--user", "ann", "--method", "register"]).await?;
        let [first, second] = &imported["requests"].as_array().context("no requests")?[..] else {
            anyhow::bail!("{imported}")
        };
        ensure!(first["fuel"].as_u64() > Some(0) && imported["log_begins_us"].is_null(), "{imported}");

        cluster.replicator(&["export", "customers", "--file", &path("c.csv")]).await?.exits(0)?;
        let csv = fs::read_to_string(path("c.csv"))?;
        ensure!(csv == "\u{feff}$key,name,email,country\r\n0,Zoë,,CH\r\n1,'=1+1,,CH\r\n", "{csv:?}");
        cluster.replicator(&["export", "customers", "--file", &path("c.csv")]).await?.exits(2)?;
        cluster.replicator(&["export", "--format", "csv"]).await?.exits(2)?.complains_of(&["orders", "--dir"])?;
        let time = jiff::Timestamp::from_microsecond(second["time_us"].as_i64().context("no time")? - 1)?.to_string();
        let earlier = rows(&cluster, &["customers", "--at", &time]).await?;
        ensure!(earlier == [json!({ "$key": 0, "name": "Zoë", "email": "", "country": "CH" })], "{earlier:?}");

        cluster.replicator(&["call", "fill", "100"]).await?.exits(0)?;
        cluster.replicator(&["snapshot", "save", &path("backup")]).await?.exits(0)?;
        let place = r#"{"place": {"customer": 0, "address": "Ulm", "lines": []}}"#;
        let placed = cluster.replicator(&["call", "-o", "json", place]).await?.exits(0)?.json()?;
        let at = placed["log_index"].as_u64().context("no index")?;
        let changes = json(&cluster, &["replay", "--diff", &(at - 1).to_string(), &at.to_string()]).await?;
        ensure!(changes["state"]["total"] == 4, "not an order, two index entries and the next id: {changes}");

        let exported = json(&cluster, &["export", "--dir", &path("all")]).await?;
        let orders = &exported["collections"][1];
        ensure!((&orders["name"], &orders["rows"]) == (&json!("orders"), &json!(101)), "{exported}");
        let file = fs::read_to_string(s.dir().join("all").join(orders["file"].as_str().context("no file")?))?;
        ensure!(file.lines().count() == 101 && file.lines().last().is_some_and(|last| last.contains("\"Ulm\"")));
        let saved = rows(&cluster, &["--from", &path("backup")]).await?;
        ensure!(saved.iter().filter(|row| row["$collection"] == "orders").count() == 100);

        let too_early = cluster.replicator(&["export", "--from", &path("backup"), "--at", &time]).await?;
        too_early.exits(2)?.complains_of(&["the log begins later"])?;
        let listed = json(&cluster, &["log", "requests", "--data-dir", &path("backup"), "--until", &time]).await?;
        ensure!(listed["log_begins_us"].as_i64() >= second["time_us"].as_i64(), "{listed}");
        Ok(())
    });
}

#[test]
fn export_after_a_long_log_begins_at_a_temporary_image_and_keeps_the_history() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("tally")).await?;
        let add = r#"{"add": {"name": "visits", "amount": 1}}"#;
        let call = ["call", "--stdin", "--window", "256", "--endpoints", &cluster.endpoints()[0]];
        run_with(&replicator(), call, &[], format!("{add}\n").repeat(2_100).as_bytes()).await?.exits(0)?;
        let present = rows(&cluster, &[]).await?;
        let changes = json(&cluster, &["log", "changes"]).await?.to_string();
        ensure!(changes.contains(r#":"download the present state""#), "no image was downloaded: {changes}");

        let status = cluster.status(0).await?;
        let files = fs::read_dir(cluster[0].data_dir.join("snapshots"))?.count();
        ensure!((status.snapshot_log_index, files) == (0, 0), "the node has kept the image");
        let replayed = rows(&cluster, &["--index", &status.applied_log_index.to_string()]).await?;
        ensure!(present == replayed && json!(present).to_string().contains("2100"), "{present:?} {replayed:?}");
        Ok(())
    });
}

#[test]
fn latest_requests_are_the_same_whether_or_not_they_follow_the_newest_image() {
    scenario(async |s| {
        let mut cluster = s.cluster(1, &module("shop")).await?;
        for count in 1..=5 {
            cluster.replicator(&["call", "fill", &count.to_string()]).await?.exits(0)?;
            if count == 2 {
                cluster.replicator(&["snapshot", "take", "n1"]).await?.exits(0)?;
            }
        }
        let expected = |limit: u64| json!([Vec::from_iter((1..=5).filter(|count| count + limit > 5)), limit < 5]);
        let counts = |listed: Value| {
            let requests = listed["requests"].as_array().into_iter().flatten();
            json!([Vec::from_iter(requests.map(|request| &request["arguments"]["count"])), listed["left_out"] != 0])
        };
        for limit in 2..=6 {
            let listed = counts(json(&cluster, &["log", "requests", "--limit", &limit.to_string()]).await?);
            ensure!(listed == expected(limit), "{limit}: {listed}");
        }
        cluster[0].shut_down().await?;
        let folder = cluster[0].data_dir.display().to_string();
        for limit in [2, 3, 6] {
            let args =
                ["log", "requests", "--data-dir", &folder, "--to-end", "--limit", &limit.to_string(), "-o", "json"];
            let listed = counts(run(&replicator(), args, &[]).await?.exits(0)?.json()?);
            ensure!(listed == expected(limit), "{limit}: {listed}");
        }
        Ok(())
    });
}

#[test]
fn requests_of_the_chat_have_their_user_although_the_login_is_earlier() {
    scenario(async |s| {
        let cluster = s.cluster(1, &chat_of_schema(4)).await?;
        let (endpoints, home) = (cluster.endpoints().join(","), s.dir().join("ann").display().to_string());
        let environment =
            [("CHAT_ENDPOINTS", &*endpoints), ("CHAT_STATE_DIR", &home), ("CHAT_PASSWORD", "a long password")];
        let send = async |words: &str| run(&chat(), words.split(' '), &environment).await?.exits(0).map(drop);
        send("register ann").await?;
        send("login ann").await?;
        cluster.replicator(&["snapshot", "take", "n1"]).await?.exits(0)?;
        send("group new One").await?;
        send("group new Two").await?;
        let listed = json(&cluster, &["log", "requests", "--limit", "1"]).await?;
        let last = &listed["requests"][0];
        ensure!(last["account"] == "ann", "{listed}");
        let time = jiff::Timestamp::from_microsecond(last["time_us"].as_i64().context("no time")?)?.to_string();
        let since = json(&cluster, &["log", "requests", "--user", "ann", "--since", &time]).await?;
        ensure!(since["requests"] == json!([last]), "{since}");
        Ok(())
    });
}

#[test]
fn rollback_of_the_chat_names_the_lost_group_and_keeps_a_copy() {
    scenario(async |s| {
        let cluster = s.cluster(1, &chat_of_schema(1)).await?;
        let upgraded = json(&cluster, &["module", "activate", &chat_of_schema(4).display().to_string()]).await?;
        ensure!(upgraded["losses"] == json!([]) && upgraded["saved_state"].is_null(), "{upgraded}");
        let (endpoints, home) = (cluster.endpoints().join(","), s.dir().join("ann").display().to_string());
        let environment =
            [("CHAT_ENDPOINTS", &*endpoints), ("CHAT_STATE_DIR", &home), ("CHAT_PASSWORD", "a long password")];
        for words in ["register ann", "login ann", "group new Team"] {
            run(&chat(), words.split(' '), &environment).await?.exits(0)?;
        }
        let requests = cluster.replicator(&["log", "requests", "--user", "ann"]).await?.exits(0)?.stdout;
        ensure!(requests.contains("\"Team\""), "{requests}");

        let planned = json(&cluster, &["module", "rollback", "--dry-run"]).await?;
        let is_group = |loss: &Value| loss["text"] == "groups: 1 record";
        ensure!(planned["losses"].as_array().is_some_and(|losses| losses.iter().any(is_group)), "{planned}");
        ensure!(rows(&cluster, &["groups"]).await?.len() == 1, "the dry run has changed something");

        let done = cluster.replicator(&["module", "rollback", "--yes", "-o", "json"]).await?.exits(0)?;
        let done = done.complains_of(&["groups: 1 record"])?.json()?;
        cluster.replicator(&["export", "groups"]).await?.exits(2)?.complains_of(&["no collection"])?;
        let saved = done["saved_state"].as_str().context("nothing was saved")?;
        for source in [&["groups", "--from", saved][..], &["groups", "--before-activation"]] {
            let groups = rows(&cluster, source).await?;
            ensure!(groups.len() == 1 && groups[0]["name"] == "Team", "{groups:?}");
        }
        Ok(())
    });
}
