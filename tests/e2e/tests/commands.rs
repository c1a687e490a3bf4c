//! Tests the program `replicator` and a node's network interfaces, as users, scripts, load balancers and port scanners
//! use them.

mod changes;
mod kubernetes;
mod outages;
mod text;
mod watch;

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs,
    os::unix::ffi::OsStrExt as _,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, bail, ensure};
use replicator_client::{ErrorReason, proto::QueryRequest};
use replicator_tests::{
    Cluster, CommandOutput, Scenario, free_ports, module, reason, replicator, run, scenario, source, until_reached,
    wait_until, wait_until_within, wait_while_growing,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tonic_health::pb::{HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient};
use tonic_reflection::pb::v1 as reflection;

/// A valid configuration. Its first line is `name`.
fn config(s: &Scenario) -> String {
    format!(
        "name = \"n1\"\ndata_dir = '{}'\nclient_address = \"127.0.0.1:7101\"\npeer_address = \"127.0.0.1:7201\"\n",
        s.dir().join("data").display()
    )
}

async fn node_with(s: &Scenario, config: &str) -> Result<CommandOutput> {
    let file = s.file("node.toml", config)?;
    let file = file.display().to_string();
    run(&replicator(), ["node", "--config", &file], &[]).await
}

#[test]
fn bad_configuration_is_reported_with_its_line_and_exits_2() {
    scenario(async |s| {
        let good = config(s);
        let bad = [
            ("name = \"n1\"", "nmae = \"n1\"", &["line 1", "nmae"][..]),
            ("name = \"n1\"", "name = \"n 1\"", &["line 1", "no node name"]),
            ("client_address = \"127.0.0.1:7101\"", "client_address = \"127.0.0.1\"", &["line 3", "host:port"]),
            ("client_address = \"127.0.0.1:7101\"", "client_address = 7101", &["line 3", "string"]),
            ("client_address = \"127.0.0.1:7101\"", "client_address = \"127.0.0.1:7201\"", &["use two"]),
            ("peer_address = \"127.0.0.1:7201\"", "peer_address = \"127.0.0.1:99999\"", &["line 4", "host:port"]),
            ("peer_address = \"127.0.0.1:7201\"", "", &["peer_address", "--peer-address", "REPLICATOR_PEER_ADDRESS"]),
            ("name = \"n1\"", "", &["--name", "REPLICATOR_NAME"]),
            ("name = \"n1\"", "name = \"n1", &["line 1"]),
            ("name = \"n1\"", "name = \"n1\"\nlog = \"loud,=\"", &["loud"]),
            ("name = \"n1\"", "name = \"n1\"\nmode = \"anarchy\"", &["line 2", "anarchy"]),
        ];
        for (line, wrong, words) in bad {
            ensure!(good.contains(line), "{line}");
            let told = node_with(s, &good.replace(line, wrong)).await?;
            let told = told.exits(2).with_context(|| wrong.to_owned())?.complains_of(words)?;
            ensure!(!s.dir().join("data").exists(), "{wrong}: the folder was made");
            ensure!(told.stdout.is_empty(), "{wrong}: {}", told.stdout);
        }
        let twice = format!("{good}peers = [{{ name = \"n1\", peer_address = \"127.0.0.1:7202\" }}]\n");
        node_with(s, &twice).await?.exits(2)?.complains_of(&["peers lists this node, n1, at 127.0.0.1:7202"])?;
        let typo = format!("{good}[timing]\nheartbeat_msec = 50\n");
        node_with(s, &typo).await?.exits(2)?.complains_of(&["line 6", "heartbeat_msec"])?;
        let missing = run(&replicator(), ["node", "--config", "/nowhere/node.toml"], &[]).await?;
        missing.exits(2)?.complains_of(&["/nowhere/node.toml"])?;
        run(&replicator(), ["node", "--client-address", "here"], &[]).await?.exits(2)?.complains_of(&["host:port"])?;
        run(&replicator(), ["conquer"], &[]).await?.exits(2)?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn address_in_use_is_reported_and_exits_1() {
    scenario(async |s| {
        let cluster = s.blank(1).await?;
        let taken = &cluster[0].client_address;
        let config = config(s).replace("127.0.0.1:7201", "127.0.0.1:0").replace("127.0.0.1:7101", taken);
        node_with(s, &config).await?.exits(1)?.complains_of(&[taken, "client_address", "another process has it"])?;
        Ok(())
    });
}

#[test]
fn status_is_json_for_programs_and_plain_text_in_pipes() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("counter")).await?;
        let nodes = wait_until("all nodes answer, and one is the primary", async || {
            let status = cluster.replicator(&["status", "-o", "json"]).await?.exits(0)?.json()?;
            let nodes = status["nodes"].as_array().context("no nodes")?;
            let names: Vec<_> = nodes.iter().filter_map(|node| node["node_id"].as_str()).collect();
            ensure!(names == ["n1", "n2", "n3"], "{names:?}");
            let primaries = nodes.iter().filter(|node| node["state"] == "primary").count();
            ensure!(primaries == 1, "{primaries} primaries: {status}");
            Ok(nodes.clone())
        })
        .await?;
        for node in &nodes {
            ensure!(node["members"].as_array().is_some_and(|members| members.len() == 3), "{node}");
            ensure!(node["module"].as_str().is_some_and(|module| module.starts_with("app=counter ")), "{node}");
            ensure!(node["mode"] == "majority" && node["incarnation"] == 1, "{node}");
        }
        // One endpoint is enough, because it names the others.
        let one = run(&replicator(), ["status", "-o", "json", "--endpoints", &cluster[1].client_address], &[]).await?;
        ensure!(one.exits(0)?.json()?["nodes"].as_array().map(Vec::len) == Some(3), "the others were not found");
        for environment in [&[][..], &[("NO_COLOR", "1")], &[("CLICOLOR", "1"), ("TERM", "xterm-256color")]] {
            let endpoints = cluster.endpoints().join(",");
            let args = ["status", "--verify", "--endpoints", &endpoints];
            let table = run(&replicator(), args, environment).await?.exits(0)?;
            ensure!(!table.stdout.contains('\u{1b}'), "escape codes in a pipe: {:?}", table.stdout);
            ensure!(table.stdout.contains("NODE") && table.stdout.contains("3 replicas are equal"), "{}", table.stdout);
        }
        let mut watch = watch::Watch::start(s, &cluster, "watch", &["0.2"])?;
        watch.until("a sample is printed", |told| told.contains("ENTRIES/S")).await?;
        cluster.kill(&[2])?;
        watch.until("a further sample is printed", |told| told.matches("ENTRIES/S").count() > 1).await?;
        watch.until("a node is missed", |told| told.contains("unreachable")).await?;
        watch.interrupt().await?;
        let table =
            wait_until("two nodes take writes", async || cluster.replicator(&["status"]).await?.exits(0)).await?;
        ensure!(table.stdout.contains("unreachable") && !table.stdout.contains('\u{1b}'), "{}", table.stdout);
        cluster.kill(&[0, 1])?;
        let none =
            cluster.replicator(&["status"]).await?.exits(1)?.complains_of(&["none of the endpoints responds"])?;
        ensure!(!none.stderr.contains('\u{1b}'), "escape codes in a pipe: {:?}", none.stderr);
        cluster.replicator(&["status", "--verify"]).await?.exits(1)?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn bad_addresses_and_command_lines_exit_2_and_errors_are_json_for_programs() {
    scenario(async |s| {
        let module = module("counter").display().to_string();
        let commands: [&[&str]; 6] = [
            &["status"],
            &["status", "--watch"],
            &["call", "x"],
            &["query", "x"],
            &["member", "transfer", "n1"],
            &["init", "--module", &module],
        ];
        for command in commands {
            for address in ["foo", "foo:", "127.0.0.1:99999", "127.0.0.1:7101,foo", "http://x/y"] {
                let args: Vec<&str> = command.iter().chain(&["--endpoints", address]).copied().collect();
                let told = run(&replicator(), &args, &[]).await?.exits(2)?.complains_of(&["host:port"])?;
                ensure!(told.stderr.starts_with("error: "), "{told:?}");
                let args: Vec<&str> = args.iter().chain(&["-o", "json"]).copied().collect();
                let told = run(&replicator(), &args, &[]).await?.exits(2)?;
                let json: serde_json::Value = serde_json::from_str(&told.stderr).context("no JSON")?;
                ensure!(json["error"]["message"].as_str().is_some_and(|told| told.contains("host:port")), "{json}");
                ensure!(told.stdout.is_empty(), "{told:?}");
            }
        }
        for wrong in [&["conquer", "-o", "json"][..], &["status", "-o", "json"], &["call", "--output=json", "--frob"]] {
            let told = run(&replicator(), wrong, &[]).await?.exits(2)?;
            let json: serde_json::Value = serde_json::from_str(&told.stderr).context("no JSON")?;
            ensure!(json["error"]["message"].as_str().is_some_and(|told| told.contains("--help")), "{json}");
        }
        let not_utf8 = [&b"call"[..], b"--file", b"\xff", b"--help"].map(OsStr::from_bytes);
        run(&replicator(), not_utf8, &[]).await?.exits(0)?;
        // The JSON has the error's reason as well as its message. Here a node without a cluster can't serve.
        let cluster = s.blank(1).await?;
        until_reached("the refusal arrives before the deadline", async || {
            let told = cluster.replicator(&["call", "--deadline", "1", "x", "-o", "json"]).await?.exits(1)?;
            let json: serde_json::Value = serde_json::from_str(&told.stderr).context("no JSON")?;
            Ok(if json["error"]["reason"] == "NOT_READY" { Ok(()) } else { Err(told.stderr) })
        })
        .await?;
        Ok(())
    });
}

#[test]
fn completions_are_generated_for_every_shell() {
    scenario(async |s| {
        for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
            let told = run(&replicator(), ["completions", shell], &[]).await?.exits(0)?;
            for word in ["status", "call", "query", "--endpoints", "--watch", "completions"] {
                ensure!(told.stdout.contains(word.trim_start_matches('-')), "{shell} doesn't know {word}");
            }
        }
        // Bash must accept its completions.
        let bash = s.file("completions", run(&replicator(), ["completions", "bash"], &[]).await?.exits(0)?.stdout)?;
        let read = format!("source '{}' && complete -p replicator", bash.display());
        run(std::path::Path::new("bash"), ["-c", &read], &[]).await?.exits(0)?;
        run(&replicator(), ["completions", "tcsh"], &[]).await?.exits(2)?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn node_log_in_a_file_has_no_escape_codes() {
    scenario(async |s| {
        let mut cluster = s.cluster(1, &module("counter")).await?;
        cluster[0].shut_down().await?;
        let told = cluster[0].log_since(0)?;
        ensure!(told.contains("serving") && told.contains("stopping"), "{told}");
        ensure!(!told.contains('\u{1b}'), "escape codes in a file: {told:?}");
        Ok(())
    });
}

/// A node's answer to a plain HTTP request.
pub(crate) async fn get(address: &str, path: &str) -> Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: n\r\nconnection: close\r\n\r\n").as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

#[test]
fn metrics_include_everything_that_alert_rules_need() {
    scenario(async |s| {
        let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let settings =
            format!("metrics_address = \"{address}\"\nlog_format = \"json\"\n[[fetch_host]]\nhost = \"sms.example\"\n");
        let mut cluster = s.prepare_with(1, 0, &settings).await?;
        cluster.certify()?;
        cluster.start_all().await?;
        let blank = get(&address, "/readyz").await?;
        ensure!(blank.starts_with("HTTP/1.1 503") && blank.contains("replicator init"), "{blank}");
        let unready = cluster.replicator(&["status", "--wait", "ready", "--timeout", "0.1"]).await?;
        unready.exits(1)?.complains_of(&["n1", "blank"])?;
        cluster.init(&module("counter"), &[]).await?;
        cluster.replicator(&["status", "--wait", "ready"]).await?.exits(0)?;
        ensure!(get(&address, "/readyz").await?.starts_with("HTTP/1.1 200"), "it is ready");
        let done = |told: &str| -> Option<u64> {
            told.lines()
                .find_map(|line| line.strip_prefix("replicator_requests_total{outcome=\"done\"} ")?.parse().ok())
        };
        let kept = cluster.replicator(&["metrics", "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(kept["nodes"][0]["series"]["replicator_ready"].is_array(), "{kept}");
        // The metrics of stores have samples only with a backup, and a bare `m` gives that a fault.
        let store = s.dir().join("store").display().to_string();
        let follow = ["backup", "follow", &store, "--keep", "1m"];
        let has_fault = async || {
            let page = get(&address, "/metrics").await?;
            ensure!(page.contains("kind=\"keep\"} 1") && page.contains("verify_due_timestamp_seconds{"), "it has none");
            Ok(())
        };
        tokio::select! {
            ended = cluster.replicator(&follow) => anyhow::bail!("the backup has ended: {}", ended?.stderr),
            waited = wait_until("the backup has a fault", has_fault) => waited?,
        }
        let before = get(&address, "/metrics").await?;
        cluster.client()?.open_session(None).await?.execute("add x 1").await?;
        let told = get(&address, "/metrics").await?;
        ensure!(done(&told) >= done(&before).map(|before| before + 2), "{before}{told}");
        let docs = source().join("docs");
        let (rules, manual) =
            (docs.join("monitoring/alerts.yml"), fs::read_to_string(docs.join("operations/running.md"))?);
        for file in [rules, docs.join("monitoring/dashboard.json")] {
            let text = fs::read_to_string(&file)?;
            let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            for metric in words.clone().filter(|word| word.starts_with("replicator_")) {
                ensure!(told.contains(&format!("\n{metric}")), "{} asks for {metric}: {told}", file.display());
            }
            for alert in words.filter(|word| word.starts_with("Replicator")) {
                ensure!(manual.contains(&format!("`{alert}`")), "no page says what to do about {alert}");
            }
        }
        for line in cluster[0].log_since(0)?.lines() {
            serde_json::from_str::<serde_json::Value>(line).with_context(|| line.to_owned())?;
        }
        Ok(())
    });
}

async fn health(cluster: &Cluster, index: usize, service: &str) -> Result<ServingStatus> {
    let mut health = HealthClient::new(cluster.channel(index).await?);
    let service = service.to_owned();
    Ok(health.check(HealthCheckRequest { service }).await?.into_inner().status())
}

async fn wait_health(cluster: &Cluster, index: usize, wanted: ServingStatus) -> Result<()> {
    for service in ["", "replicator.v1.ReplicatorService"] {
        wait_until(&format!("{} is {wanted:?} for {service:?}", cluster[index].name), async || {
            let found = health(cluster, index, service).await?;
            ensure!(found == wanted, "it is {found:?}");
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[test]
fn health_reports_whether_the_node_can_serve() {
    scenario(async |s| {
        let mut cluster = s.blank(3).await?;
        wait_health(&cluster, 0, ServingStatus::NotServing).await?;
        cluster.init(&module("counter"), &[]).await?;
        for index in 0..3 {
            wait_health(&cluster, index, ServingStatus::Serving).await?;
        }
        let primary = cluster.wait_primary().await?;
        for left in [primary, (primary + 1) % 3] {
            let killed = cluster.others(left);
            cluster.kill(&killed)?;
            wait_health(&cluster, left, ServingStatus::NotServing).await?;
            for index in killed {
                cluster[index].start(&[])?;
            }
            for index in 0..3 {
                wait_health(&cluster, index, ServingStatus::Serving).await?;
                ensure!(!cluster.status(index).await?.starting, "{} serves", cluster[index].name);
            }
        }
        // A node may lose its role before the signal arrives, or find no successor before it must end.
        until_reached("a primary hands its role over when it stops", async || {
            let primary = cluster.wait_primary().await?;
            cluster[primary].shut_down().await?;
            let log = cluster[primary].log_since(0)?;
            if log.contains("has handed the primary role over") {
                return Ok(Ok(()));
            }
            cluster.restart(primary).await?;
            Ok(Err(log))
        })
        .await
    });
}

#[test]
fn reflection_lists_the_client_services() {
    use reflection::{
        server_reflection_client::ServerReflectionClient, server_reflection_request::MessageRequest,
        server_reflection_response::MessageResponse,
    };
    scenario(async |s| {
        let cluster = s.blank(1).await?;
        let mut client = ServerReflectionClient::new(cluster.channel(0).await?);
        let ask = |message_request| reflection::ServerReflectionRequest {
            host: String::new(),
            message_request: Some(message_request),
        };
        let symbol = MessageRequest::FileContainingSymbol("replicator.v1.ReplicatorService.Execute".to_owned());
        let asked = [ask(MessageRequest::ListServices(String::new())), ask(symbol)];
        let mut answers = client.server_reflection_info(tokio_stream::iter(asked)).await?.into_inner();
        let listed = answers.message().await?.and_then(|answer| answer.message_response);
        let Some(MessageResponse::ListServicesResponse(listed)) = listed else { bail!("{listed:?}") };
        let names: BTreeSet<String> = listed.service.into_iter().map(|service| service.name).collect();
        for service in ["replicator.v1.ReplicatorService", "replicator.v1.AdminService", "grpc.health.v1.Health"] {
            ensure!(names.contains(service), "{service} is not among {names:?}");
        }
        let file = answers.message().await?.and_then(|answer| answer.message_response);
        let Some(MessageResponse::FileDescriptorResponse(file)) = file else { bail!("{file:?}") };
        ensure!(!file.file_descriptor_proto.is_empty(), "an empty descriptor");
        Ok(())
    });
}

/// Reads until the other side closes the connection.
async fn wait_closed(mut stream: TcpStream, limit: Duration) -> Result<()> {
    let mut bytes = Vec::new();
    let end = tokio::time::timeout(limit, stream.read_to_end(&mut bytes)).await;
    end.with_context(|| format!("the socket is open after {limit:?}"))?.ok(); // A reset counts as closed too.
    Ok(())
}

#[test]
#[ignore = "depends on speed: make test-release"]
fn silent_and_slow_connections_are_closed_without_blocking_others() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("counter")).await?;
        let addresses = [cluster[0].client_address.clone(), cluster[0].peer_address.clone()];
        let began = Instant::now();
        let mut ends = Vec::new();
        for address in &addresses {
            for _ in 0..200 {
                let silent = TcpStream::connect(address).await?;
                ends.push(tokio::spawn(wait_closed(silent, Duration::from_secs(20))));
            }
            let mut wrong = TcpStream::connect(address).await?;
            wrong.write_all(b"HELO example.org\r\n").await?;
            ends.push(tokio::spawn(wait_closed(wrong, Duration::from_secs(5))));
            let mut dribbling = TcpStream::connect(address).await?;
            ends.push(tokio::spawn(async move {
                // Sends one byte of a valid preface each second. The deadline is for the whole preface.
                for byte in b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" {
                    if dribbling.write_all(&[*byte]).await.is_err() {
                        return Ok(());
                    }
                    let mut end = [0];
                    match tokio::time::timeout(Duration::from_secs(1), dribbling.read(&mut end)).await {
                        Ok(Ok(0) | Err(_)) => return Ok(()),
                        Ok(Ok(_)) => bail!("the node spoke to half a preface"),
                        Err(_) => {}
                    }
                }
                bail!("a preface that took {} s was taken", began.elapsed().as_secs())
            }));
        }
        // Sends requests continuously, and reads no answer.
        let mut deaf = TcpStream::connect(&cluster[0].client_address).await?;
        ends.push(tokio::spawn(async move {
            let asks = async { while deaf.write_all(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n").await.is_ok() {} };
            tokio::time::timeout(Duration::from_secs(30), asks).await.context("its connection is open")
        }));
        // Other clients are served meanwhile.
        let session = cluster.client_of(0)?.open_session(None).await?;
        let mut number = 0;
        while ends.iter().any(|end| !end.is_finished()) {
            number += 1;
            let answer = session.execute("add x 1").await?;
            ensure!(answer.response == number.to_string(), "{answer:?}");
        }
        for end in ends {
            end.await??;
        }
        ensure!(number > 10, "only {number} requests were served meanwhile");
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn garbage_after_a_valid_preface_closes_only_its_connection() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("counter")).await?;
        for address in [cluster[0].client_address.clone(), cluster[0].peer_address.clone()] {
            for seed in 0..20_u8 {
                let mut stream = TcpStream::connect(&address).await?;
                stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
                let garbage: Vec<u8> =
                    (0..4_000_u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8 ^ seed).collect();
                let _ = stream.write_all(&garbage).await; // The node may have closed the connection already.
                wait_closed(stream, Duration::from_secs(10)).await?;
            }
        }
        cluster.counter_at(0, "x").await?;
        let cut = QueryRequest { session_id: vec![1].into(), ..QueryRequest::default() };
        let status = cluster.node(0).await?.query(cut).await.expect_err("a session id of one byte was taken");
        ensure!(reason(&status) == Some(ErrorReason::InvalidRequest), "{status:?}");
        Ok(())
    });
}

#[test]
fn scripted_demo_completes_all_steps_and_exits_0() {
    scenario(async |s| {
        s.turn()?;
        let told = run(&replicator(), ["demo", "--script"], &[("NO_COLOR", "1")]).await?.exits(0)?;
        ensure!(told.stdout.contains("lost=0 doubled=0 unknown=0"), "{}", told.stdout);
        ensure!(told.stdout.contains("Every step held") && !told.stdout.contains('\u{1b}'), "{}", told.stdout);
        Ok(())
    });
}

/// A running `replicator demo` in live mode.
pub(crate) struct Demo {
    child: std::process::Child,
    dir: std::path::PathBuf,
}

impl Demo {
    async fn start(s: &Scenario) -> Result<Self> {
        let dir = s.dir().join("demo").display().to_string();
        let demo = Self::start_with(s, &["--data-dir", &dir]).await?;
        ensure!(demo.nodes()?.len() == 3, "{:?}", demo.nodes()?);
        Ok(demo)
    }

    /// Starts a demo with these arguments. Without `--data-dir`, its nodes are linked by proxies.
    pub(crate) async fn start_with(s: &Scenario, args: &[&str]) -> Result<Self> {
        s.turn()?;
        let dir = s.dir().join("demo");
        fs::create_dir_all(&dir)?;
        let out = fs::File::create(s.dir().join("demo.out"))?;
        let child = Command::new(replicator())
            .arg("demo")
            .args(args)
            .env("TMPDIR", &dir)
            .stdin(Stdio::null())
            .stdout(out.try_clone()?)
            .stderr(out)
            .spawn()?;
        let demo = Self { child, dir };
        wait_while_growing(s.dir(), "the demo says what to type", async || {
            let told = fs::read_to_string(s.dir().join("demo.out"))?;
            ensure!(told.contains("Ctrl-C ends it all"), "{told}");
            Ok(())
        })
        .await?;
        Ok(demo)
    }

    /// Waits until the demo has printed the address of its console.
    pub(crate) async fn console_address(&self, s: &Scenario) -> Result<String> {
        wait_until("the console's address is printed", async || {
            let told = fs::read_to_string(s.dir().join("demo.out"))?;
            let line = told.lines().find(|line| line.starts_with("The console, to")).with_context(|| told.clone())?;
            Ok(line.rsplit(' ').next().unwrap_or_default().to_owned())
        })
        .await
    }

    /// Ids of the node processes that use the demo's folder.
    fn nodes(&self) -> Result<Vec<u32>> {
        let mut pids = Vec::new();
        for entry in fs::read_dir("/proc")? {
            let Ok(pid) = entry?.file_name().to_string_lossy().parse() else { continue };
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let line = String::from_utf8_lossy(&line).replace('\0', " ");
            if line.contains(" node ") && line.contains(&*self.dir.to_string_lossy()) {
                pids.push(pid);
            }
        }
        Ok(pids)
    }

    async fn wait_no_nodes(&self) -> Result<()> {
        wait_until_within(Duration::from_secs(10), "no node process is left", async || {
            let left = self.nodes()?;
            ensure!(left.is_empty(), "{left:?} run");
            Ok(())
        })
        .await
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
#[ignore = "a further case: make test-all"]
fn killed_demo_leaves_no_node_running() {
    scenario(async |s| {
        let mut demo = Demo::start(s).await?;
        demo.child.kill()?;
        demo.child.wait()?;
        demo.wait_no_nodes().await
    });
}

/// The console of a demo, as a browser uses it.
struct Console {
    /// The address and port.
    host: String,
    /// The path of the page, with the name of the session.
    path: String,
}

impl Console {
    /// Opens the address that the demo has printed.
    async fn open(printed: &str) -> Result<Self> {
        let address = printed.strip_prefix("http://").context("no address")?;
        let (host, key) = address.split_once('/').context("no key")?;
        let mut console = Self { host: host.to_owned(), path: format!("/{key}") };
        let opened = console.send("GET", "", "").await?;
        ensure!(console.send("GET", "", "").await?.starts_with("HTTP/1.1 403"), "the key has worked twice");
        let path = opened.lines().find_map(|line| line.strip_prefix("location: ")).context("the key doesn't work")?;
        path.clone_into(&mut console.path);
        Ok(console)
    }

    async fn send(&self, method: &str, path: &str, body: &str) -> Result<String> {
        let mut stream = TcpStream::connect(&self.host).await?;
        let head = format!("{method} {}{path} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n", self.path, self.host);
        stream.write_all(format!("{head}content-length: {}\r\n\r\n{body}", body.len()).as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        Ok(answer)
    }
}

#[test]
fn demo_restarts_a_node_that_its_console_has_killed_and_exits_cleanly_on_interrupt() {
    scenario(async |s| {
        let mut demo = Demo::start(s).await?;
        let console = Console::open(&demo.console_address(s).await?).await?;
        ensure!(console.send("GET", "", "").await?.contains("<html"), "there is no page");
        let status = console.send("POST", "api/run", r#"{"command":["status"]}"#).await?;
        ensure!(status.contains(r#""node_id": "n3""#) && status.contains(r#"{"exit_code":0}"#), "{status}");
        let refused = console.send("POST", "api/run", r#"{"command":["node"]}"#).await?;
        ensure!(refused.starts_with("HTTP/1.1 403"), "{refused}");
        let pid = |pid: u32| rustix::process::Pid::from_raw(i32::try_from(pid).unwrap_or_default());
        let killed = console.send("POST", "api/faults", r#"{"node":"n1","kill":true}"#).await?;
        ensure!(killed.contains(r#""is_dead":true"#), "{killed}");
        wait_until("the killed node is back", async || {
            let told = fs::read_to_string(s.dir().join("demo.out"))?;
            ensure!(told.contains("is back"), "{told}");
            ensure!(demo.nodes()?.len() == 3, "{:?}", demo.nodes()?);
            Ok(())
        })
        .await?;
        let child = pid(demo.child.id()).context("no pid")?;
        rustix::process::kill_process(child, rustix::process::Signal::INT)?;
        let status = wait_until("the demo ends", async || demo.child.try_wait()?.context("it runs")).await?;
        ensure!(status.success(), "it ended with {status}");
        demo.wait_no_nodes().await
    });
}
