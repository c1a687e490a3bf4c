//! Runs the `console` blocks of the pages in `docs/operations` against one cluster with TLS.
//!
//! The pages show the output of a real run, whose numbers, hashes and primary no other run has. So lines are compared
//! by their [`shape`]. A command may also print further lines, as a busy computer causes notes and advice.
//!
//! What the pages do with systemd or on other computers, [`prepare_section`] does with the cluster's processes.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Cluster, module, scenario, source, wait_until};

use super::{Reader, blocks, is_line, steps};

/// The pages that need the cluster. Each continues with the cluster as the page before has left it.
const PAGES: [&str; 7] = ["installing", "running", "members", "upgrading", "inspecting", "trouble", "recovery"];

/// Commands that change nothing, and so can be repeated until the cluster has settled.
const READING_COMMANDS: [&str; 4] =
    ["replicator status", "replicator member list", "replicator module list", "replicator log changes"];

#[test]
#[ignore = "a further case: make test-all"]
fn commands_for_operators_print_what_the_pages_show() {
    scenario(async |s| {
        let mut reader = Reader::new(s)?;
        let mut cluster = s.prepare(3).await?;
        // This page makes an authority of its own, so it runs in another folder than the rest.
        follow_page(&reader, &mut cluster, "security").await?;

        // In this folder, `Cluster::certify` finds the authority that the page on installing makes.
        reader.folder = cluster.dir().to_owned();
        fs::copy(module("chat"), reader.folder.join("chat.wasm"))?;
        fs::copy(module("chat-v1"), reader.folder.join("chat-v1.wasm"))?;
        reader.environment.extend([
            ("REPLICATOR_ENDPOINTS".to_owned(), cluster.endpoints().join(",")),
            ("REPLICATOR_TLS".to_owned(), "certificates/me.pem".to_owned()),
            ("XDG_STATE_HOME".to_owned(), cluster.dir().display().to_string()),
        ]);
        let mut prepared_sections = 0;
        for page in PAGES {
            prepared_sections += follow_page(&reader, &mut cluster, page).await?;
        }
        ensure!(prepared_sections == PREPARED_SECTIONS, "a heading that `prepare_section` names has changed");
        Ok(())
    });
}

/// Runs the commands of a page. Returns how many of its sections [`prepare_section`] has prepared.
async fn follow_page(reader: &Reader<'_>, cluster: &mut Cluster, page: &str) -> Result<usize> {
    let mut prepared_sections = 0;
    let text = fs::read_to_string(source().join(format!("docs/operations/{page}.md")))?;
    for section in text.split("\n##") {
        let heading = section.lines().next().unwrap_or_default().trim_start_matches(['#', ' ']);
        let is_prepared = prepare_section(cluster, heading).await.with_context(|| format!("{page}.md: {heading}"))?;
        prepared_sections += usize::from(is_prepared);
        let console_blocks = blocks(section).into_iter().filter(|(kind, _)| *kind == "console");
        for (command, expected) in console_blocks.flat_map(|(_, block)| steps(block)) {
            let local = local_command(cluster, command);
            check_command(reader, &local, &expected).await.with_context(|| format!("{page}.md: $ {command}"))?;
        }
    }
    Ok(prepared_sections)
}

/// The number of headings that [`prepare_section`] names.
const PREPARED_SECTIONS: usize = 6;

/// Starts and stops nodes, as the section with this heading assumes. Returns false if it assumes nothing.
async fn prepare_section(cluster: &mut Cluster, heading: &str) -> Result<bool> {
    match heading {
        "3. Configure and start the nodes" => {
            cluster.certify()?;
            cluster.start_all().await?;
        }
        "Joining the cluster" => {
            let index = cluster.add_node("n4", false)?;
            cluster.start(index).await?;
        }
        "Upgrading" => {
            cluster.remove_node("n4");
            cluster.wait_all_serve().await?;
        }
        // n1 stays down for the page on trouble.
        "A stopped node's folder" => cluster[0].shut_down().await?,
        "A computer is dead" => {
            cluster.wipe(0)?;
            cluster.start(0).await?;
        }
        "1. Stop the remaining nodes" => {
            // Otherwise `recover` may name the replaced disk too.
            cluster.wait_status(0, "has three members", |status| status.members.len() == 3).await?;
            cluster.kill(&[0, 1, 2])?;
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Replaces the pages' addresses and paths by those of `cluster`.
fn local_command(cluster: &Cluster, command: &str) -> String {
    let mut command = command
        // The page on upgrading swaps from the first version.
        .replace("/usr/share/replicator/modules/chat.wasm", "chat-v1.wasm")
        .replace("/var/lib/replicator/data", &format!("'{}'", cluster[0].data_dir.display()))
        // The node that replaces n1 keeps its address here.
        .replace("10.0.0.5:7101", &cluster[0].client_address);
    for (index, node) in cluster.iter().enumerate() {
        command = command.replace(&format!("10.0.0.{}:7101", index + 1), &node.client_address);
    }
    command
}

/// Runs a command, and compares its output. A command that changes something must work at its first attempt.
pub(super) async fn check_command(reader: &Reader<'_>, command: &str, expected: &[&str]) -> Result<()> {
    let should_succeed = !expected.iter().any(|line| line.starts_with("error: "));
    let check = async || {
        let output = reader.run(command).await?;
        ensure!((output.code == Some(0)) == should_succeed, "{output:?}");
        check_output(&format!("{}{}", output.stdout, output.stderr), expected)
    };
    match READING_COMMANDS.iter().any(|start| command.starts_with(*start)) {
        true => wait_until("the command ends as on the page", check).await,
        false => check().await,
    }
}

/// Checks that the output has lines with the shapes of the `expected` ones, in their order.
pub(super) fn check_output(printed: &str, expected: &[&str]) -> Result<()> {
    let mut shapes = printed.lines().map(shape);
    for line in expected.iter().filter(|line| **line != "…") {
        let wanted = shape(line);
        ensure!(shapes.any(|found| is_line(&found, &wanted)), "it printed\n{printed}\nand not\n{line}");
    }
    Ok(())
}

/// Returns a line without what differs between runs: words with digits, hashes, units, roles and widths of columns.
fn shape(line: &str) -> String {
    let words = line.split_whitespace().map(|word| match word.trim_matches(['(', ')', ',', ';']) {
        "primary" | "follower" => "ROLE",
        "B" | "KiB" | "MiB" | "ms" | "s" => "UNIT",
        bare if bare.contains(|c: char| c.is_ascii_digit()) => "#",
        bare if bare.len() >= 12 && bare.chars().all(|c| c.is_ascii_hexdigit()) => "#",
        _ => word,
    });
    words.collect::<Vec<_>>().join(" ")
}
