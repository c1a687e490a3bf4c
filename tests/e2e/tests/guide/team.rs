//! Follows `docs/operations/team.md`: a public chat with TLS on three nodes, invitations, and a backup.
//!
//! The test's own processes stand in for the package and its systemd units, so the `sh` blocks aren't run.

use std::fs;

use anyhow::{Context as _, Result};
use replicator_tests::{Cluster, module, scenario, source};

use super::{Reader, blocks, operations::check_command, steps};

/// The invitation's code that the page shows.
const PAGE_CODE: &str = "HTBBA-HTJW4-1RAXW-VXK63-CCEEW";

#[test]
#[ignore = "a further case: make test-all"]
fn chat_for_a_team_admits_only_the_invited_and_is_backed_up() {
    scenario(async |s| {
        let page = fs::read_to_string(source().join("docs/operations/team.md"))?;
        let (_, settings) = blocks(&page).into_iter().find(|it| it.0 == "toml").context("the page has no settings")?;
        let mut cluster = s.prepare_with(3, 0, settings).await?;
        cluster.certify()?;
        cluster.start_all().await?;

        let mut reader = Reader::new(s)?;
        reader.folder = cluster.dir().to_owned();
        reader.environment.extend([
            ("CHAT_PASSWORD".to_owned(), "only-a-trial".to_owned()),
            ("XDG_STATE_HOME".to_owned(), cluster.dir().display().to_string()),
        ]);
        fs::copy(module("chat"), reader.folder.join("chat.wasm"))?;
        fs::copy(reader.folder.join("certificates/authority.pem"), reader.folder.join("authority.pem"))?;
        fs::write(reader.folder.join("backup.key"), "5a".repeat(32))?;
        fs::create_dir(reader.folder.join("store"))?;

        let page = local_page(&cluster, &page);
        let (before_backup, after_backup) = page.split_once("```ini").context("the page has no backup.env")?;
        run_console_blocks(&mut reader, before_backup).await?;

        let (backup_env, after_backup) = after_backup.split_once("```").context("backup.env doesn't end")?;
        fs::write(reader.folder.join("backup.env"), backup_env)?;
        let as_unit = "set -a; . ./backup.env; exec replicator backup";
        let _follower = reader.command(&format!("{as_unit} follow 2>follow.txt")).spawn()?;
        run_console_blocks(&mut reader, after_backup).await?;
        reader.run(&format!("{as_unit} verify")).await?.exits(0)?;
        Ok(())
    });
}

/// Replaces the page's addresses and paths by those of `cluster`.
fn local_page(cluster: &Cluster, page: &str) -> String {
    let mut page = page
        .replace("/usr/share/replicator/modules/", "")
        .replace("certificates/me.pem", "certificates/operator.pem")
        .replace("/etc/replicator/backup.pem", "certificates/backup.pem")
        .replace("/etc/replicator/backup.key", "backup.key")
        .replace("/mnt/backup/chat", &cluster.dir().join("store").display().to_string());
    for (index, node) in cluster.iter().enumerate() {
        page = page.replace(&format!("10.0.0.{}:7101", index + 1), &node.client_address);
    }
    page
}

/// Runs the commands in `text`. Exported variables and the invitation's real code apply to the later commands.
async fn run_console_blocks(reader: &mut Reader<'_>, text: &str) -> Result<()> {
    let mut code = String::new();
    let console_blocks = blocks(text).into_iter().filter(|(kind, _)| *kind == "console");
    for (command, expected) in console_blocks.flat_map(|(_, block)| steps(block)) {
        if let Some((key, value)) = command.strip_prefix("export ").and_then(|it| it.split_once('=')) {
            let value = reader.run(&format!("printf %s \"{value}\"")).await?.exits(0)?.stdout;
            reader.environment.insert(key.to_owned(), value);
        } else if command.starts_with("chat invitation") {
            code = reader.run(command).await?.exits(0)?.stdout;
        } else {
            let local = command.replace(PAGE_CODE, code.trim());
            check_command(reader, &local, &expected).await.with_context(|| format!("team.md: $ {command}"))?;
        }
    }
    Ok(())
}
