//! A restored or recovered cluster that holds the module's requests until the operator ends or releases them.

use std::{fs, net::TcpListener};

use anyhow::{Context as _, ensure};
use replicator_tests::{module, scenario, wait_until};
use serde_json::json;

use super::{Phase, TicketServer, order_ticket};
use crate::backups::{
    store::{Kind, TestStore},
    wait_backed_up,
};

#[test]
#[ignore = "a further case: make test-all"]
fn held_requests_outlast_an_image_and_a_failover() {
    scenario(async |s| {
        let (server, store) = (TicketServer::start().await?, TestStore::new(s, Kind::Folder).await?);
        let (host, secret) = (server.url.split('/').nth(2).context("no host")?, s.file("secret", "s3cret")?);
        let settings = format!("[[fetch_host]]\nhost = \"{host}\"\nsecret_files = {{ mail = {secret:?} }}\n");
        let config = s.file("hall.json", json!({ "ticket_url": server.url }).to_string())?.display().to_string();
        let mut cluster = s.cluster_by("majority", &settings, &module("hall"), &["--app-config", &config]).await?;
        let mut follow = store.follow(&cluster, &[])?;
        order_ticket(&cluster, &server, Phase::During, "1-1").await?;
        wait_backed_up(&cluster).await?;
        follow.kill().await?;
        cluster.kill(&[0, 1, 2])?;
        (0..3).try_for_each(|index| cluster.wipe(index))?;

        let sent_before = server.requests();
        store.restore(&mut cluster, &[]).await?.complains_of(&["pending request POST", &server.url])?;
        cluster.replicator(&["snapshot", "take", "n1"]).await?.exits(0)?;
        (1..3).try_for_each(|index| cluster[index].start(&[]))?;
        cluster.replicator(&["status", "--wait", "ready"]).await?.exits(0)?;
        cluster.verify().await?;
        cluster.replicator(&["member", "transfer", "n2"]).await?.exits(0)?;
        let listed = cluster.replicator(&["fetches", "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(listed["held"] == true && listed["fetches"][0]["method"] == "POST", "{listed}");
        ensure!(cluster.replicator(&["status"]).await?.stdout.contains("are held"), "`status` doesn't mention it");
        ensure!(server.requests() == sent_before, "a held request was sent");
        cluster.replicator(&["fetches", "--give-up-all"]).await?.exits(0)?;
        order_ticket(&cluster, &server, Phase::Before, "1-2").await?;
        server.phase.send_replace(Phase::After);
        cluster.verify().await?;
        ensure!(!server.keys().contains_key("1-2"), "a new request wasn't held");

        cluster.replicator(&["fetches", "--release"]).await?.exits(0)?;
        wait_until("the released request is answered", async || {
            let sent = cluster.replicator(&["query", "tickets_sent"]).await?.exits(0)?.stdout;
            ensure!(sent.trim() == "1" && server.keys().contains_key("1-2"), "{sent} tickets were sent");
            Ok(())
        })
        .await
    });
}

#[test]
fn recovered_cluster_sends_nothing_before_the_release() {
    scenario(async |s| {
        let server = TicketServer::start().await?;
        let (host, secret) = (server.url.split('/').nth(2).context("no host")?, s.file("secret", "s3cret")?);
        let settings = format!("[[fetch_host]]\nhost = \"{host}\"\nsecret_files = {{ mail = {secret:?} }}\n");
        let mut cluster = s.prepare_with(1, 0, &settings).await?;
        cluster.start_all().await?;
        let config = s.file("hall.json", json!({ "ticket_url": server.url }).to_string())?.display().to_string();
        cluster.init(&module("hall"), &["--app-config", &config]).await?;
        order_ticket(&cluster, &server, Phase::During, "1-1").await?;
        cluster[0].kill()?;
        let (sent_before, folder) = (server.requests(), cluster[0].data_dir.display().to_string());
        cluster.replicator(&["recover", "--data-dir", &folder, "--yes"]).await?.exits(0)?;
        server.phase.send_replace(Phase::After);
        cluster.restart(0).await?;
        let listed = cluster.replicator(&["fetches", "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(listed["held"] == true && listed["fetches"][0]["method"] == "POST", "{listed}");
        ensure!(cluster.replicator(&["status"]).await?.stdout.contains("are held"), "`status` doesn't mention it");
        ensure!(server.requests() == sent_before, "a held request was sent");

        cluster.replicator(&["fetches", "--release"]).await?.exits(0)?;
        wait_until("the released request is answered", async || {
            let sent = cluster.replicator(&["query", "tickets_sent"]).await?.exits(0)?.stdout;
            ensure!(sent.trim() == "1", "{sent} tickets were sent");
            Ok(())
        })
        .await
    });
}

#[test]
fn restored_requests_wait_for_their_host_and_secret() {
    scenario(async |s| {
        let server = TicketServer::start().await?;
        let (host, secret) = (server.url.split('/').nth(2).context("no host")?, s.file("secret", "s3cret")?);
        let (host, secret) =
            (format!("[[fetch_host]]\nhost = \"{host}\"\n"), format!("secret_files = {{ mail = {secret:?} }}\n"));
        let mut cluster = s.prepare_with(1, 0, &format!("{host}{secret}")).await?;
        cluster.start_all().await?;
        let config = s.file("hall.json", json!({ "ticket_url": server.url }).to_string())?.display().to_string();
        cluster.init(&module("hall"), &["--app-config", &config]).await?;
        let (file, node) = (s.dir().join("saved").display().to_string(), cluster[0].config.display().to_string());
        order_ticket(&cluster, &server, Phase::During, "1-1").await?;
        cluster.replicator(&["snapshot", "save", &file]).await?.exits(0)?;
        cluster[0].kill()?;
        cluster.wipe(0)?;

        let whole = fs::read_to_string(&node)?;
        let without_secret = whole.replace(&secret, "");
        fs::write(&node, without_secret.replace(&host, ""))?;
        cluster.replicator(&["snapshot", "restore", &file, "--config", &node]).await?.exits(0)?;
        cluster.restart(0).await?;
        order_ticket(&cluster, &server, Phase::Before, "1-2").await?;
        server.phase.send_replace(Phase::After);
        let listed = cluster.replicator(&["fetches", "-o", "json"]).await?.exits(0)?.json()?;
        let field = |name| listed["fetches"][0][name].as_str().unwrap_or_default();
        ensure!(server.keys()["1-1"].contains(field("idempotency_key")), "{listed}");
        ensure!(field("timer_call").contains("1-1") && field("body").contains("ann"), "{listed}");
        let released = cluster.replicator(&["fetches", "--release"]).await?.exits(0)?.stdout;
        ensure!(released.contains("stay held after a release: 2"), "{released}");

        for (missing, next_config) in [("no [[fetch_host]]", without_secret), ("no secret", whole)] {
            wait_until("both requests are blocked", async || {
                let listed = cluster.replicator(&["fetches"]).await?.exits(0)?.stdout;
                ensure!(listed.contains("after a release: 2") && listed.contains(missing), "{listed}");
                Ok(())
            })
            .await?;
            ensure!(cluster.replicator(&["status"]).await?.stdout.contains("stay held"), "`status` doesn't mention it");
            cluster[0].kill()?;
            fs::write(&node, next_config)?;
            cluster.restart(0).await?;
        }
        wait_until("both requests are answered", async || {
            let sent = cluster.replicator(&["query", "tickets_sent"]).await?.exits(0)?.stdout;
            ensure!(sent.trim() == "2" && server.keys()["1-1"].len() == 1, "{sent} tickets: {:?}", server.keys());
            Ok(())
        })
        .await
    });
}

#[test]
fn list_and_release_name_the_requests_that_are_not_sent_again() {
    scenario(async |s| {
        // This server never answers.
        let (server, secret) = (TcpListener::bind("127.0.0.1:0")?, s.file("secret", "s3cret")?);
        let host = server.local_addr()?;
        let settings = format!("[[fetch_host]]\nhost = \"{host}\"\nsecret_files = {{ mail = {secret:?} }}\n");
        let mut cluster = s.prepare_with(1, 0, &settings).await?;
        cluster.start_all().await?;
        cluster.init(&module("mailer"), &[]).await?;
        let (file, node) = (s.dir().join("saved").display().to_string(), cluster[0].config.display().to_string());
        // The mailer sends its mail 0 at most once, and may repeat mail 1.
        let url = format!("http://{host}/send");
        cluster.replicator(&["call", "send", &url, "2", "before"]).await?.exits(0)?;
        cluster.replicator(&["snapshot", "save", &file]).await?.exits(0)?;
        cluster[0].kill()?;
        cluster.wipe(0)?;
        cluster.replicator(&["snapshot", "restore", &file, "--config", &node]).await?.exits(0)?;
        cluster.restart(0).await?;
        cluster.replicator(&["call", "send", &url, "1", "after"]).await?.exits(0)?;

        let listed = cluster.replicator(&["fetches", "-o", "json"]).await?.exits(0)?.json()?;
        ensure!([0, 1, 2].map(|at| listed["fetches"][at]["unrepeatable"] == true) == [true, false, false], "{listed}");
        let table = cluster.replicator(&["fetches"]).await?.exits(0)?.stdout;
        ensure!(table.matches("at most once").count() == 1, "{table}");
        let released = cluster.replicator(&["fetches", "--release"]).await?.exits(0)?.stdout;
        ensure!(released.matches("POST").count() == 1 && released.contains(r#"{"number":0,"#), "{released}");
        ensure!(released.contains("before"), "{released}");
        wait_until("the application has the error", async || {
            let failed = cluster.replicator(&["query", "failed"]).await?.exits(0)?.json()?;
            ensure!(failed == json!({ "0": true }), "{failed}");
            Ok(())
        })
        .await
    });
}

#[test]
fn restore_of_a_snapshot_names_an_overdue_timer() {
    scenario(async |s| {
        // Without ticks the timer stays overdue.
        let config = s.file("hall.json", r#"{"hold_seconds": 0}"#)?.display().to_string();
        let flags = ["--app-config", &config, "--tick-ms", "60000", "--session-ttl-ms", "600000"];
        let mut cluster = s.cluster_with(1, &module("hall"), &flags).await?;
        let (file, node) = (s.dir().join("saved").display().to_string(), cluster[0].config.display().to_string());
        cluster.replicator(&["call", "book", "7-7", "ann"]).await?.exits(0)?;
        cluster.replicator(&["snapshot", "save", &file]).await?.exits(0)?;
        cluster[0].kill()?;
        cluster.wipe(0)?;
        fs::write(&node, fs::read_to_string(&node)? + "\n[[fetch_host]]\nhost = \"mail.example\"\n")?;
        let restored = cluster.replicator(&["snapshot", "restore", &file, "--config", &node]).await?.exits(0)?;
        restored.complains_of(&["overdue timer", "release", "7-7"])?;
        cluster.restart(0).await?;
        let released = cluster.replicator(&["fetches", "--release", "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(released["released"] == true, "nothing was held");
        Ok(())
    });
}
