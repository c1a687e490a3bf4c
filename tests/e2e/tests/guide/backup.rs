//! Follows the first backup of `docs/operations/backup.md`: copies a cluster into a folder, and restores a node from it.

use std::fs;

use anyhow::{Context as _, Result, anyhow, ensure};
use replicator_tests::{module, scenario, source, wait_until};

use super::{
    Reader, blocks,
    operations::{check_command, check_output},
    steps,
};

#[test]
#[ignore = "a further case: make test-all"]
fn first_backup_and_its_drill_print_what_the_page_shows() {
    scenario(async |s| {
        let (reader, cluster) = (Reader::new(s)?, s.cluster(1, &module("tally")).await?);
        cluster.replicator(&["call", "add", "orders", "3"]).await?.exits(0)?;
        // This node never runs. It only reserves the drill's addresses.
        let reserved = s.prepare(1).await?;
        let page = fs::read_to_string(source().join("docs/operations/backup.md"))?
            .replace("/mnt/backup", &reader.folder.display().to_string())
            .replace("/tmp/drill", &reader.folder.join("drill").display().to_string())
            .replace("127.0.0.1:7101", &cluster[0].client_address)
            .replace("127.0.0.1:7991", &reserved[0].client_address)
            .replace("127.0.0.1:7992", &reserved[0].peer_address);
        follow_page(&reader, &page).await
    });
}

async fn follow_page(reader: &Reader<'_>, page: &str) -> Result<()> {
    let blocks_of = |kind: &'static str| blocks(page).into_iter().filter(move |it| it.0 == kind).map(|it| it.1);
    let samples = Vec::from_iter(blocks_of("console").flat_map(steps));
    let [follow, status, restore, node, wait, query] =
        samples.try_into().map_err(|all| anyhow!("the page has other commands: {all:?}"))?;

    let _follower = reader.command(&format!("exec {} 2>follow.txt", follow.0)).spawn()?;
    wait_until("`backup follow` prints the page's lines", async || {
        check_output(&fs::read_to_string(reader.folder.join("follow.txt"))?, &follow.1)
    })
    .await?;
    check_command(reader, status.0, &status.1).await?;

    fs::write(reader.folder.join("drill.toml"), blocks_of("toml").next().context("the page has no configuration")?)?;
    check_command(reader, &format!("{} 2>&1", restore.0), &restore.1).await?;
    let _drill = reader.command(&format!("exec {} 2>drill.txt", node.0.trim_end_matches('&'))).spawn()?;
    reader.run(wait.0).await?.exits(0)?;
    let answer = reader.run(query.0).await?.exits(0)?.stdout;
    ensure!(answer.lines().eq(query.1), "the restored node answers {answer}");
    Ok(())
}
