//! Fills the memory of the chat module.

use anyhow::{Context as _, ensure};
use replicator_tests::{module, scenario, wait_until};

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

#[test]
#[ignore = "a further case: make test-all"]
fn chat_that_is_emptied_and_filled_again_can_be_exported() {
    scenario(async |s| {
        let cluster = s.cluster_with(1, &module("chat"), &["--memory-pages", "160"]).await?;
        let [ann, bob, carl] = ["ann", "bob", "carl"].map(|name| User::new(s, &cluster, name));
        for user in [&ann, &bob, &carl] {
            user.enter().await?;
        }
        let lines = format!("{}\n", "x".repeat(600)).repeat(20_000);
        let fill = async |user: &User| {
            let sent = user.run_with(&["send", "bob", "--stdin", "--window", "100"], lines.as_bytes()).await?;
            anyhow::Ok(sent.exits(1)?.complains_of(&["the chat is full"])?.stdout.lines().count())
        };
        let first = fill(&ann).await?;
        ann.json(&["delete-account", "--yes", "--with-sent-messages"]).await?;
        wait_until("ann's messages are deleted", async || {
            ensure!(bob.json(&["whoami"]).await?["unread"] == 0, "some are left");
            Ok(())
        })
        .await?;
        let second = fill(&carl).await?;
        bob.json(&["export", "carl", &s.dir().join("export").display().to_string()]).await?;
        ensure!(second > first * 8 / 10, "{first} texts, then {second}");
        cluster.replicator(&["module", "activate", &module("chat-v1").display().to_string()]).await?.exits(0)?;
        let third = fill(&carl).await?;
        ensure!(second + third > first * 9 / 10, "{first} texts, then {second} and {third}");
        ensure!(cluster.status(0).await?.traps == 0, "the module has run out of memory");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn scattered_deletions_make_room() {
    scenario(async |s| {
        let cluster = s.cluster_with(1, &module("chat"), &["--memory-pages", "160"]).await?;
        let (ann, bob) = (User::new(s, &cluster, "ann"), User::new(s, &cluster, "bob"));
        ann.enter().await?;
        bob.json(&["register", "bob"]).await?;
        let lines = format!("{}\n", "x".repeat(4_000)).repeat(3_000);
        let fill = async || {
            let sent = ann.run_with(&["send", "bob", "--stdin", "--window", "100"], lines.as_bytes()).await?;
            anyhow::Ok(sent.exits(1)?.complains_of(&["the chat is full"])?.stdout.lines().count())
        };
        let first = fill().await?;
        let script: String = (1..=first).step_by(2).map(|id| format!("/unsend #{id}\n")).collect();
        ann.run_with(&[], format!("/to bob\n{script}").as_bytes()).await?.exits(0)?;
        let second = fill().await?;
        ensure!(second > first * 4 / 10, "{first} texts, and {second} after half of them were deleted");
        ensure!(cluster.status(0).await?.traps == 0, "the module has run out of memory");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn deleted_files_make_room_for_larger_files() {
    scenario(async |s| {
        let cluster = s.cluster_with(1, &module("chat"), &["--memory-pages", "320"]).await?;
        let ann = User::new(s, &cluster, "ann");
        ann.enter().await?;
        let fill = async |bytes: usize| {
            let (file, mut ids) = (s.file("photo.jpg", vec![7; bytes])?.display().to_string(), Vec::new());
            loop {
                let sent = ann.run(&["send", "ann", "--file", &file, "-o", "json"]).await?;
                match sent.json().ok().and_then(|sent| sent["message_id"].as_u64()) {
                    Some(id) => ids.push(id),
                    None => return sent.exits(1)?.complains_of(&["too full for files"]).map(|_| ids),
                }
            }
        };
        let small = fill(100_000).await?;
        for id in small.iter().step_by(2) {
            ann.json(&["unsend", &id.to_string()]).await?;
        }
        let (small, large) = (small.len(), fill(300_000).await?.len());
        ensure!(large * 3 > small / 3, "{small} small files, and {large} large ones after half of them were deleted");
        Ok(())
    });
}
