//! Tests the Python example, which uses only the .proto files: it counts and receives events while nodes are killed.

use std::{path::Path, process::Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use replicator_tests::{Cluster, command_with, module, python, scenario, source};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Lines},
    process::{Child, ChildStdout},
};

/// The running example.
struct Example {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    /// Positions of the received events.
    cursors: Vec<(u64, u32)>,
    /// The nodes from which it received events, in order.
    nodes: Vec<String>,
    last: String,
}

impl Example {
    fn start(python: &Path, endpoints: &str, tls: Option<&Path>, times: usize) -> Result<Self> {
        let script = source().join("replicator/tools/codegen/libraries/python/client.py").display().to_string();
        let times = times.to_string();
        // Limits the speed, so that some requests are left after the nodes have been killed and restarted.
        let tls = tls.map(|tls| tls.display().to_string());
        let mut args = vec![script.as_str(), endpoints, "--name", "apples", "--times", &times, "--pause", "0.004"];
        args.extend(tls.iter().flat_map(|tls| ["--tls", tls]));
        let command = command_with(python, args, &[]);
        let mut command = tokio::process::Command::from(command);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().context("can't start Python")?;
        let stdout = child.stdout.take().context("no standard output")?;
        let lines = BufReader::new(stdout).lines();
        Ok(Self { child, lines, cursors: Vec::new(), nodes: Vec::new(), last: String::new() })
    }

    /// Reads until this number of events has arrived. Each must be the next one, at a later position.
    async fn read(&mut self, events: usize) -> Result<()> {
        while self.cursors.len() < events {
            let Some(line) = self.lines.next_line().await? else {
                bail!("it ended after {} events: {}", self.cursors.len(), self.complaints().await)
            };
            let words: Vec<&str> = line.split(' ').collect();
            match words[..] {
                ["event", index, ordinal, "apples", value] => {
                    let cursor = (index.parse()?, ordinal.parse()?);
                    let expected = self.cursors.len() + 1;
                    ensure!(value == expected.to_string(), "{line:?} came as event {expected}");
                    ensure!(self.cursors.last() < Some(&cursor), "{line:?} came after {:?}", self.cursors.last());
                    self.cursors.push(cursor);
                }
                ["listening", "at", node] => self.nodes.push(node.to_owned()),
                _ => bail!("what is {line:?}?"),
            }
        }
        Ok(())
    }

    async fn complaints(&mut self) -> String {
        let mut told = String::new();
        if let Some(stderr) = &mut self.child.stderr {
            // Errors don't matter here: the message has whatever could be read.
            let _ = stderr.read_to_string(&mut told).await;
        }
        told
    }

    async fn end(&mut self) -> Result<()> {
        while let Some(line) = self.lines.next_line().await? {
            self.last = line;
        }
        let status = self.child.wait().await?;
        ensure!(status.success(), "it ended with {status}: {}", self.complaints().await);
        Ok(())
    }
}

fn at(cluster: &Cluster, address: &str) -> Result<usize> {
    (0..cluster.len()).find(|&index| cluster[index].client_address == address).context("no node has this address")
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn python_client_loses_and_duplicates_nothing_while_nodes_are_killed() {
    scenario(async |s| {
        const TIMES: usize = 600;
        let python = python()?;
        let mut cluster = s.prepare(3).await?;
        cluster.certify()?;
        cluster.start_all().await?;
        cluster.init(&module("counter"), &[]).await?;
        // Kills the nodes from which the example receives events: first a follower, whose death doesn't stop the
        // writes, so events would be missed without a cursor. Then the primary, so that requests are repeated after the
        // failover.
        let primary = cluster.wait_primary().await?;
        let others = cluster.others(primary);
        let order = [others[0], primary, others[1]];
        let endpoints = order.iter().map(|&index| cluster[index].client_address.clone()).collect::<Vec<_>>().join(",");
        let mut example = Example::start(&python, &endpoints, cluster.tls(), TIMES)?;
        for events in [100, 300] {
            example.read(events).await?;
            let listened_at = at(&cluster, example.nodes.last().context("it listens nowhere")?)?;
            let listened = example.nodes.len();
            cluster.kill(&[listened_at])?;
            example.read(events + 100).await?;
            ensure!(example.nodes.len() > listened, "it did not move: {:?}", example.nodes);
            cluster.restart(listened_at).await?;
        }
        example.read(TIMES).await?;
        example.end().await?;
        ensure!(example.last == format!("apples is {TIMES} after {TIMES} events"), "{:?}", example.last);
        cluster.expect_counter("apples", TIMES as u64).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "needs other languages: make test-all"]
fn python_client_reports_module_errors() {
    scenario(async |s| {
        let python = python()?;
        // The echo module has no counters, so the example's first request fails, and the example must end with an
        // error.
        let cluster = s.cluster(1, &module("echo")).await?;
        let mut example = Example::start(&python, &cluster[0].client_address, None, 10)?;
        let ended = example.read(1).await;
        let told = ended.err().context("it counted without counters")?.to_string();
        ensure!(told.contains("ValueError") && told.contains("get apples"), "{told}");
        Ok(())
    });
}
