//! Runs the README's commands for a cluster by hand, as they are written there.
//!
//! The test's folder stands in for a clone in which `make demo` and the README's own `make` have run: it has the example
//! configurations, and links to the built programs and modules. Only the ports are replaced, by free ones.

use std::{fs, os::unix::fs::symlink, path::Path, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use replicator_tests::{Scenario, command_with, module, replicator, run_command, scenario, source};

/// How long the commands may print nothing.
const SILENCE_MAX: Duration = Duration::from_secs(180);
/// When the nodes are ended if this test was killed.
const ORPHANED_AFTER: &str = "30m";
/// The line of the README that kills two replicas of the chain.
const KILL_TWO: &str = r#"kill -9 "${nodes[0]}" "${nodes[1]}""#;

/// Returns the README's commands for one mode, after those for both modes.
fn commands(mode: &str) -> Result<String> {
    let readme = fs::read_to_string(source().join("README.md"))?;
    let blocks: Vec<_> = readme.split("```").filter_map(|block| block.strip_prefix("bash\n")).collect();
    let [both, majority, chain] = blocks[..] else { bail!("the README has other blocks: {blocks:?}") };
    let both = both.strip_prefix("make chat-modules ").context("the README builds something else")?;
    Ok([both, if mode == "chain" { chain } else { majority }].concat())
}

/// Runs `commands`, and checks that they print the `expected` words in this order.
async fn check_commands(s: &Scenario, commands: &str, expected: &[&str]) -> Result<()> {
    let unstarted = s.prepare(5).await?;
    let with_free_ports = |text: &str| {
        (1..=5).fold(text.to_owned(), |text, n| {
            let node = &unstarted[n - 1];
            let text = text.replace(&format!("127.0.0.1:730{n}"), &node.client_address);
            text.replace(&format!("127.0.0.1:740{n}"), &node.peer_address)
        })
    };
    for examples in ["replicator/examples", "replicator/examples/chain"].map(Path::new) {
        fs::create_dir_all(s.dir().join(examples))?;
        for file in fs::read_dir(source().join(examples))? {
            let file = examples.join(file?.file_name());
            if source().join(&file).is_file() {
                fs::write(s.dir().join(&file), with_free_ports(&fs::read_to_string(source().join(&file))?))?;
            }
        }
    }
    let target = s.dir().join("target");
    fs::create_dir(&target)?;
    symlink(replicator().with_file_name(""), target.join("debug"))?;
    symlink(module("chat").with_file_name(""), target.join("modules"))?;

    // `set -e` ignores a failure before `&&`.
    let commands = with_free_ports(commands).replace(" && ", "; ");
    let script = format!("set -e; trap 'jobs -pr | xargs -r kill' EXIT\n{commands}");
    let mut bash = command_with(Path::new("timeout"), [ORPHANED_AFTER, "bash", "-c", &script], &[]);
    bash.current_dir(s.dir()).stdin(std::process::Stdio::null());
    let printed = run_command(bash.into(), SILENCE_MAX).await?.exits(0)?.stdout;

    let mut rest = printed.as_str();
    for words in ["app=chat version=1.", "app=chat version=5."].iter().chain(expected) {
        rest = rest.split_once(words).with_context(|| format!("{words:?} doesn't come next in:\n{printed}"))?.1;
    }
    ensure!(rest.contains("client → ") == commands.contains("witness"), "`status` shows the other mode:\n{rest}");
    ensure!(!target.join("cluster").exists(), "the next try would find the old cluster");
    Ok(())
}

/// Runs the README's chain, but kills these two replicas.
async fn check_chain(s: &Scenario, [first, second]: [usize; 2]) -> Result<()> {
    let commands = commands("chain")?;
    ensure!(commands.contains(KILL_TWO), "the README kills its replicas in another way");
    let kill = format!(r#"kill -9 "${{nodes[{first}]}}" "${{nodes[{second}]}}""#);
    check_commands(s, &commands.replace(KILL_TWO, &kill), &["Hello, Bob", "Two replicas are dead"]).await
}

#[test]
fn message_outlasts_a_death_and_a_swap_in_majority_mode() {
    scenario(async |s| check_commands(s, &commands("majority")?, &["Hello, Bob"]).await);
}

#[test]
fn chain_goes_on_without_its_first_two_replicas() {
    scenario(async |s| check_chain(s, [0, 1]).await);
}

#[test]
#[ignore = "a further case: make test-all"]
fn chain_goes_on_without_its_first_and_last_replica() {
    scenario(async |s| check_chain(s, [0, 2]).await);
}

#[test]
#[ignore = "a further case: make test-all"]
fn chain_goes_on_without_its_last_two_replicas() {
    scenario(async |s| check_chain(s, [1, 2]).await);
}
