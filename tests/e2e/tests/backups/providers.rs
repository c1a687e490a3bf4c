//! Backups in moto, an S3 server that is stricter than MinIO: Object Lock, rotated keys and archived objects.

use std::fs;

use anyhow::ensure;
use replicator_tests::{DEFAULT_TIMEOUT, run_command, scenario, wait_until};

use super::{add, expect_restored, listed, store::Kind, store_and_counter, wait_backed_up};

#[test]
#[ignore = "needs moto"]
fn locked_bucket_is_followed_with_rotated_keys_and_restored() {
    scenario(async |s| {
        let (mut store, mut cluster) = store_and_counter(s, Kind::Moto).await?;
        let mut list = store.command(&["backup", "list", &store.location]);
        list.env("AWS_ENDPOINT_URL", format!("http://{}/backups", store.address));
        run_command(list, DEFAULT_TIMEOUT).await?.exits(1)?.complains_of(&["without the bucket"])?;

        let keys = |id: &str| format!("[default]\naws_access_key_id = {id}\naws_secret_access_key = of-{id}\n");
        let file = s.file("credentials", keys("first"))?.display().to_string();
        let flags = ["--credentials-file", &file];
        store.tell_moto("accept first").await?;
        let mut follow = store.follow(&cluster, &flags)?;
        store.wait_for_note("stored a base").await?;
        // The keys in the variables, which moto refuses, must not replace those of a missing file.
        fs::remove_file(&file)?;
        add(&cluster).await?;
        wait_backed_up(&cluster).await?;

        store.tell_moto("accept second").await?;
        add(&cluster).await?;
        store.wait_for_note("InvalidAccessKeyId").await?;
        fs::write(&file, keys("second"))?;
        wait_backed_up(&cluster).await?;
        follow.kill().await?;
        store.run("verify", &flags).await?.exits(0)?;
        expect_restored(&store, &mut cluster, &flags, 2).await
    });
}

#[test]
#[ignore = "needs moto"]
fn archived_base_counts_only_within_keep_and_is_restored_once_thawed() {
    scenario(async |s| {
        let (mut store, mut cluster) = store_and_counter(s, Kind::Moto).await?;
        let mut follow = store.follow(&cluster, &[])?;
        store.wait_for_note("stored a base").await?;
        let early = add(&cluster).await?;
        add(&cluster).await?;
        let before_second_base = cluster.status(0).await?.applied_log_index;
        cluster.replicator(&["erase"]).await?.exits(0)?;
        wait_until("a second base is stored", async || {
            let notes = store.notes()?;
            ensure!(notes.matches("stored a base").count() > 1, "{notes}");
            Ok(())
        })
        .await?;
        follow.kill().await?;
        cluster[0].kill()?;
        cluster.wipe(0)?;

        store.tell_moto("archive").await?;
        ensure!(listed(&store).await?["has_archived_objects"] == true, "`list` misses the archive");
        store.run("verify", &[]).await?.exits(3)?.complains_of(&["archived"])?;
        let kept =
            store.run("verify", &["--keep", "1ms"]).await?.exits(0)?.json()?["histories"][0]["restorable"].take();
        ensure!(kept[0]["first"]["log_index"].as_u64() > Some(before_second_base), "{kept}");
        let config = cluster[0].config.display().to_string();
        let refused = store.run("restore", &["--config", &config, "--until", &early]).await?;
        ensure!(refused.complains_of(&["archived"])?.exits(0).is_err(), "an archived base was restored");

        store.tell_moto("thaw").await?;
        ensure!(listed(&store).await?["has_archived_objects"] == false, "`list` misses the thaw");
        store.run("verify", &[]).await?.exits(0)?;
        store.restore(&mut cluster, &["--until", &early]).await?;
        cluster.expect_counter("a", 1).await
    });
}
