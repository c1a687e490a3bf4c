//! Runs the README's commands for a cluster by hand, as they are written there.
//!
//! The test's folder stands in for a clone in which `make` has run: it has the example configurations, and links to the
//! built programs and modules. Only the ports are replaced, by free ones.

use std::{fs, os::unix::fs::symlink, path::Path, time::Duration};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Scenario, command_with, module, replicator, run_command, scenario, source};

/// How long all commands together may take.
const SCRIPT_MAX: Duration = Duration::from_secs(180);

fn readme() -> Result<String> {
    Ok(fs::read_to_string(source().join("README.md"))?)
}

/// Runs the README's commands, after its `chain_line` if one is given, and checks what they print.
async fn check_commands(s: &Scenario, chain_line: Option<&str>) -> Result<()> {
    let unstarted = s.prepare(3).await?;
    let with_free_ports = |text: &str| {
        (1..=3).fold(text.to_owned(), |text, n| {
            let node = &unstarted[n - 1];
            let text = text.replace(&format!("127.0.0.1:730{n}"), &node.client_address);
            text.replace(&format!("127.0.0.1:740{n}"), &node.peer_address)
        })
    };
    let (examples, target) = (Path::new("replicator/examples"), s.dir().join("target"));
    fs::create_dir_all(s.dir().join(examples))?;
    for file in fs::read_dir(source().join(examples))? {
        let file = examples.join(file?.file_name());
        fs::write(s.dir().join(&file), with_free_ports(&fs::read_to_string(source().join(&file))?))?;
    }
    fs::create_dir(&target)?;
    symlink(replicator().with_file_name(""), target.join("release"))?;
    symlink(module("chat").with_file_name(""), target.join("modules"))?;

    let readme = readme()?;
    let block = readme.split("```").find_map(|block| block.strip_prefix("bash\nmake ")).context("no commands")?;
    // `set -e` ignores a failure before `&&`.
    let commands = with_free_ports(block).replace(" && ", "; ");
    let first_line = chain_line.unwrap_or_default();
    let script = format!("set -e; trap 'jobs -p | xargs -r kill' EXIT\n{first_line}\n{commands}");
    // `timeout` ends the nodes too, even if this test was killed.
    let arguments = [&SCRIPT_MAX.as_secs().to_string(), "bash", "-c", &script];
    let mut bash = command_with(Path::new("timeout"), arguments, &[]);
    bash.current_dir(s.dir()).stdin(std::process::Stdio::null());
    let printed = run_command(bash.into(), 2 * SCRIPT_MAX).await?.exits(0)?.stdout;

    let mut rest = printed.as_str();
    for words in ["app=chat version=1.", "app=chat version=4.", "Hello, Bob"] {
        rest = rest.split_once(words).with_context(|| format!("{words:?} doesn't come next in:\n{printed}"))?.1;
    }
    ensure!(rest.contains("client → ") == chain_line.is_some(), "`status` shows the other mode:\n{rest}");
    ensure!(!target.join("cluster").exists(), "the next try would find the old cluster");
    Ok(())
}

#[test]
fn message_outlasts_a_swap_in_majority_mode() {
    scenario(async |s| check_commands(s, None).await);
}

#[test]
fn message_outlasts_a_swap_in_a_chain() {
    scenario(async |s| {
        let readme = readme()?;
        let line = readme.split_once("For a chain, run `").and_then(|(_, rest)| rest.split('`').next());
        check_commands(s, Some(line.context("the README has no line for a chain")?)).await
    });
}
