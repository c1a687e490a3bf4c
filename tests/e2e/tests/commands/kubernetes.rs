//! Tests the scripts in the Kubernetes manifest: members join and leave when the StatefulSet is scaled. Pods are
//! processes on this machine, and a script replaces the API server.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{Scenario, command_with, free_ports, module, replicator, run, scenario, source, wait_until};
use tokio::process::Child;

const PODS: usize = 5;

/// The pods of a StatefulSet. Each has a client port and a peer port.
struct StatefulSet<'a> {
    scenario: &'a Scenario,
    ports: Vec<u16>,
}

impl<'a> StatefulSet<'a> {
    fn new(scenario: &'a Scenario) -> Result<Self> {
        scenario.turn()?;
        let manifest = fs::read_to_string(source().join("replicator/package/kubernetes.yaml"))?;
        for name in ["start", "stop"] {
            let mut lines = manifest.lines().skip_while(|line| *line != format!("  {name}: |")).skip(1);
            let script: Vec<&str> = lines.by_ref().map_while(|line| line.strip_prefix("    ")).collect();
            ensure!(!script.is_empty(), "the manifest has no script {name:?}");
            scenario.file(name, script.join("\n"))?;
        }
        let curl = scenario.file("curl", "#!/bin/sh\ncat \"$(dirname \"$0\")/scale\"\n")?;
        fs::set_permissions(curl, fs::Permissions::from_mode(0o755))?;
        Ok(Self { scenario, ports: free_ports(2 * PODS)? })
    }

    /// Sets the number of replicas that the API server reports, like `kubectl scale`.
    fn scale(&self, replicas: usize) -> Result<()> {
        let spec = format!("{{\n  \"kind\": \"Scale\",\n  \"spec\": {{\n    \"replicas\": {replicas}\n  }},\n  ");
        self.scenario.file("scale", spec + "\"status\": {\n    \"replicas\": 5\n  }\n}\n")?;
        Ok(())
    }

    /// The environment variables of a pod, as in the manifest.
    fn environment(&self, pod: usize) -> Vec<(&'static str, String)> {
        let client = |pod: usize| format!("127.0.0.1:{}", self.ports[2 * pod]);
        let peer = |pod: usize| format!("127.0.0.1:{}", self.ports[2 * pod + 1]);
        let founders = [0, 1, 2];
        let dir = self.scenario.dir().display();
        let programs = replicator().parent().expect("it is in a folder").display().to_string();
        vec![
            ("PATH", format!("{dir}:{programs}:/usr/bin:/bin")),
            ("REPLICATOR_DATA_DIR", format!("{dir}/data-{pod}")),
            ("REPLICATOR_NAME", format!("replicator-{pod}")),
            ("REPLICATOR_NAMESPACE", "default".into()),
            ("REPLICATOR_CLIENT_ADDRESS", client(pod)),
            ("REPLICATOR_PEER_ADDRESS", peer(pod)),
            ("REPLICATOR_PEERS", founders.map(|pod| format!("replicator-{pod}={}", peer(pod))).join(",")),
            ("REPLICATOR_JOIN", peer(0)),
            ("REPLICATOR_ENDPOINTS", founders.map(client).join(",")),
            ("REPLICATOR_TLS_IDENTITY", format!("{dir}/certificates/replicator-{pod}.pem")),
            ("REPLICATOR_TLS", format!("{dir}/certificates/pods.pem")),
        ]
    }

    fn start(&self, pod: usize) -> Result<Child> {
        let dir = self.scenario.dir();
        fs::create_dir_all(dir.join(format!("data-{pod}")))?;
        let log = fs::File::options().create(true).append(true).open(dir.join(format!("replicator-{pod}.log")))?;
        let script = dir.join("start");
        let mut command = command_with("/bin/sh".as_ref(), [script.as_os_str(), "--exit-with-stdin".as_ref()], &[]);
        command.envs(self.environment(pod)).stdin(Stdio::piped()).stderr(log);
        Ok(tokio::process::Command::from(command).kill_on_drop(true).spawn()?)
    }

    /// Ends a pod as the kubelet does: first runs the hook, and then stops the process.
    async fn stop(&self, pod: usize, mut node: Child) -> Result<()> {
        let script = self.scenario.dir().join("stop");
        self.run(pod, "/bin/sh", &[script.to_str().context("a plain path")?]).await?;
        drop(node.stdin.take());
        node.wait().await?;
        Ok(())
    }

    async fn run(&self, pod: usize, program: &str, args: &[&str]) -> Result<String> {
        let environment = self.environment(pod);
        let environment: Vec<(&str, &str)> = environment.iter().map(|(name, value)| (*name, value.as_str())).collect();
        Ok(run(program.as_ref(), args, &environment).await?.exits(0)?.stdout)
    }

    /// Waits until exactly the first `count` pods are replicas. Returns the last one's disk id.
    async fn has_members(&self, count: usize) -> Result<String> {
        wait_until("the members are those of the StatefulSet", async || {
            let list = self.run(0, replicator().to_str().context("a plain path")?, &["member", "list"]).await?;
            let rows: Vec<Vec<&str>> = list.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
            let expected = (0..count).map(|pod| [format!("replicator-{pod}"), "replica".into()]);
            ensure!(rows.iter().map(|row| [row[0].to_owned(), row[1].to_owned()]).eq(expected), "{list}");
            Ok(rows[count - 1][4].to_owned())
        })
        .await
    }
}

#[test]
#[ignore = "a further case: make test-all"]
fn scaling_a_stateful_set_adds_and_removes_members() {
    scenario(async |s| {
        let set = StatefulSet::new(s)?;
        set.scale(3)?;
        let dir = s.dir().display();
        let certify = format!(
            "cd '{dir}'; replicator certificates node replicator-{{0..4}}; replicator certificates operator pods"
        );
        set.run(0, "/bin/bash", &["-ec", &certify]).await?;
        let _founders = [set.start(0)?, set.start(1)?, set.start(2)?];
        let (program, counter) = (replicator(), module("counter"));
        let (program, counter) = (program.to_str().context("a plain path")?, counter.to_str().context("a plain path")?);
        set.run(0, program, &["init", "--module", counter]).await?;

        set.scale(5)?;
        let (fourth, fifth) = (set.start(3)?, set.start(4)?);
        let disk = set.has_members(5).await?;
        // A pod that is only restarted stays a member.
        set.stop(4, fifth).await?;
        let fifth = set.start(4)?;
        assert_eq!(set.has_members(5).await?, disk);

        set.scale(3)?;
        tokio::try_join!(set.stop(3, fourth), set.stop(4, fifth))?;
        let _ = set.has_members(3).await?;

        // The pod's volume still has the folder of the removed member.
        set.scale(4)?;
        let fourth = set.start(3)?;
        let _ = set.has_members(4).await?;
        let old = s.dir().join("data-3/set-aside-1");
        ensure!(old.is_dir(), "the old data is deleted too early");
        set.stop(3, fourth).await?;
        let _fourth = set.start(3)?;
        // The pod is a member all the time, so only the deletion shows that it has started.
        wait_until("the old data is deleted", async || {
            ensure!(!old.exists(), "it is still there");
            Ok(())
        })
        .await?;
        let _ = set.has_members(4).await?;
        Ok(())
    });
}
