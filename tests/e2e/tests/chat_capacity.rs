//! Fills the memory of the chat module.

use anyhow::{Context as _, ensure};
use replicator_tests::{module, scenario};

use crate::chat::User;

#[test]
fn full_chat_rejects_files_and_then_texts_and_deletes_nothing() {
    scenario(async |s| {
        let cluster = s.cluster_with(1, &module("chat"), &["--memory-pages", "256"]).await?;
        let (ann, bob) = (User::new(s, &cluster, "ann"), User::new(s, &cluster, "bob"));
        ann.enter().await?;
        bob.json(&["register", "bob"]).await?;
        let photo = s.file("photo.jpg", vec![7; 1 << 20])?.display().to_string();
        let mut photos = Vec::new();
        let refused = loop {
            let sent = ann.run(&["send", "bob", "--file", &photo, "-o", "json"]).await?;
            let Some(id) = sent.json().ok().and_then(|sent| sent["message_id"].as_u64()) else { break sent };
            photos.push(id.to_string());
            ensure!(photos.len() < 16, "the photos exceed the memory");
        };
        refused.exits(1)?.complains_of(&["too full for files", "--memory-pages"])?;
        let first = photos.first().context("no photo fits")?;

        let text = "x".repeat(16_000);
        let filled = ann.run_with(&["send", "bob", "--stdin"], format!("{text}\n").repeat(1_000).as_bytes()).await?;
        let filled = filled.exits(1)?.complains_of(&["the chat is full", "take back", "retention_days"])?;
        let texts = filled.stdout.lines().count();
        ensure!(texts > 100, "only {texts} texts fit after the last photo");

        ensure!(bob.json(&["login", "bob"]).await?["unread"] == photos.len() + texts, "messages are missing");
        bob.json(&["read", "3"]).await?;
        let saved = s.dir().join("saved.jpg");
        bob.json(&["save", first, &saved.display().to_string()]).await?;
        ensure!(std::fs::read(saved)? == vec![7; 1 << 20], "the first photo has changed");
        bob.refused(&["send", "ann", &text], &["the chat is full"]).await?;
        cluster.replicator(&["module", "activate", &module("chat-v1").display().to_string()]).await?.exits(0)?;
        ann.json(&["unsend", first]).await?;
        bob.json(&["send", "ann", &text]).await?;

        cluster.replicator(&["limits", "--memory-pages", "512"]).await?.exits(0)?;
        ann.json(&["send", "bob", "--file", &photo]).await?;
        ensure!(cluster.status(0).await?.traps == 0, "the module has run out of memory");
        Ok(())
    });
}
