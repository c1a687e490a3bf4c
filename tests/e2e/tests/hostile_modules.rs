//! Tests hostile modules, which loop, grow, recurse, panic or give malformed output: they are refused at the start, or
//! trap equally on every node, and the nodes continue.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use replicator_client::{
    ErrorReason as Reason,
    proto::{Consistency, NodeState, QueryRequest},
};
use replicator_tests::{
    Cluster, RawNode, Requests as _, Scenario, metadata, module, reason, request, scenario, until_reached, wait_until,
    within, without_userfaultfd,
};
use tokio::task::JoinSet;
use tonic::Code;

/// A guest whose behaviour depends on the request's first byte. The file lists all cases.
const HOSTILE: &str = include_str!("hostile.wat");

/// Small limits, so that hostile requests end soon. A recursion must have enough fuel to reach the end of the stack.
const LIMITS: [&str; 8] =
    ["--apply-fuel", "20000000", "--query-fuel", "20000000", "--memory-pages", "64", "--request-bytes", "50000"];
/// Prevents ticks, which would call the module while a test counts calls.
const NO_TICKS: [&str; 4] = ["--tick-ms", "600000", "--session-ttl-ms", "1800000"];

async fn hostile_cluster(s: &Scenario) -> Result<Cluster> {
    let module = s.file("hostile.wasm", wat::parse_str(HOSTILE)?)?;
    s.cluster_with(3, &module, &[&LIMITS[..], &NO_TICKS[..]].concat()).await
}

/// The parts of a trap that must be equal on all nodes.
#[derive(Debug, PartialEq, Eq)]
struct TrapReport {
    message: String,
    log_index: Option<String>,
    state_digest: Option<String>,
}

/// Sends a request with the same sequence number to every node. All must return the same trap.
async fn trapped_everywhere(cluster: &Cluster, session: &Bytes, sequence: u64, evil: &[u8]) -> Result<TrapReport> {
    let mut told: Option<TrapReport> = None;
    for index in 0..cluster.len() {
        let mut node = cluster.node(index).await?;
        let answer = node.execute(request(session, sequence, evil.to_vec())).await;
        let status = answer.err().with_context(|| format!("{evil:?} did not trap"))?;
        ensure!((status.code(), reason(&status)) == (Code::Aborted, Some(Reason::ModuleTrapped)), "{status:?}");
        let trapped = TrapReport {
            message: status.message().to_owned(),
            log_index: metadata(&status, "log_index"),
            state_digest: metadata(&status, "state_digest"),
        };
        ensure!(trapped.log_index.is_some() && trapped.state_digest.is_some(), "{trapped:?}");
        if let Some(first) = &told {
            ensure!(*first == trapped, "{first:?} at one node, {trapped:?} at {}", cluster[index].name);
        }
        told = Some(trapped);
    }
    told.context("no nodes")
}

/// All hostile requests, each with a word that the trap's message must contain.
const EVIL: [(&[u8], &str); 9] = [
    (b"l", "computing time"),
    (b"r", "stack"),
    (b"u", "panicked"),
    (b"p", "oops"),
    (b"b", "out of bounds"),
    (b"d", "division by zero"),
    (b"xnot a list at all", "malformed"),
    (b"R\xff\xff\xff\xff\xff\xff\xff\x7f", ""),
    (b"g", "panicked"),
];

#[test]
fn traps_are_equal_at_every_node_and_the_next_request_works() {
    scenario(async |s| {
        let mut cluster = hostile_cluster(s).await?;
        let mut node = cluster.node(0).await?;
        let session = node.session(0).await?;
        let count = async |node: &mut RawNode, sequence: u64| {
            let answer = node.execute(request(&session, sequence, "c")).await?.into_inner().response;
            anyhow::Ok(u64::from_le_bytes(answer[..].try_into()?))
        };
        let mut sequence = 1;
        let mut counted = count(&mut node, sequence).await?;
        let first = counted;
        for (evil, word) in EVIL {
            sequence += 1;
            let trapped = trapped_everywhere(&cluster, &session, sequence, evil).await?;
            ensure!(trapped.message.contains(word), "{evil:?}: no {word:?} in {trapped:?}");
            sequence += 1;
            let now = count(&mut node, sequence).await.with_context(|| format!("after {evil:?}"))?;
            ensure!(now > counted, "{counted} calls, then {now}");
            counted = now;
            let echo = node.execute(request(&session, sequence + 1, "ehello")).await?.into_inner();
            sequence += 1;
            ensure!(echo.response == "hello", "{echo:?}");
        }
        // The module counts its calls before it traps, and the trap reverts that. One tick may have come early.
        let calls = 2 * EVIL.len() as u64;
        ensure!(
            counted <= first + calls,
            "{first} calls, then {counted} after {calls} that counted: traps were not taken back"
        );
        // Reaching the memory limit is no trap: the module gets -1, and reports how much memory it got.
        let grown = node.execute(request(&session, sequence + 1, "m")).await?.into_inner();
        ensure!(grown.response[..] == 64_u32.to_le_bytes(), "{grown:?}");
        cluster.verify().await?;

        // After a restart, replaying the log gives the same state and the same stored outcomes, traps included.
        let digest = cluster.verify().await?;
        cluster.kill(&[0, 1, 2])?;
        cluster.start_all().await?;
        cluster.wait_all_serve().await?;
        let again = cluster.verify().await?;
        ensure!(again["log_index"].as_u64() >= digest["log_index"].as_u64(), "{again} after {digest}");
        trapped_everywhere(&cluster, &session, 2, b"l").await?;
        let count = call_counts(&cluster).await?;
        ensure!(count.iter().all(|n| *n == count[0]), "the module's own count differs: {count:?}");
        Ok(())
    });
}

/// The module's count of its calls on each node, at the same log index.
async fn call_counts(cluster: &Cluster) -> Result<Vec<Bytes>> {
    let mut counts = Vec::new();
    for index in 0..cluster.len() {
        let query = QueryRequest { request: "c".into(), ..QueryRequest::default() };
        counts.push(cluster.node(index).await?.query(query).await?.into_inner().response);
    }
    Ok(counts)
}

#[test]
#[ignore = "a further case: make test-all"]
fn replaying_a_trap_gives_the_same_digest() {
    scenario(async |s| {
        let mut cluster = hostile_cluster(s).await?;
        let mut node = cluster.node(0).await?;
        let session = node.session(0).await?;
        for (sequence, (evil, _)) in (1..).zip(EVIL) {
            trapped_everywhere(&cluster, &session, sequence, evil).await?;
        }
        // One node replays the log, while the others keep their memory.
        let follower = cluster.others(cluster.wait_primary().await?)[0];
        cluster.kill(&[follower])?;
        let since = cluster[follower].log_bytes();
        cluster.restart(follower).await?;
        let sequence = EVIL.len() as u64;
        node.execute(request(&session, sequence + 1, "ehello")).await?;
        cluster.verify().await?;
        // Replayed traps are no news.
        let (traps, log) = (cluster.status(follower).await?.traps, cluster[follower].log_since(since)?);
        ensure!(traps == 0 && !log.contains("trapped"), "{traps} traps are reported again: {log}");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn node_in_a_container_stays_equal_to_the_others() {
    scenario(async |s| {
        let mut cluster = hostile_cluster(s).await?;
        let primary = cluster.wait_primary().await?;
        let contained = cluster.others(primary)[0];
        let mut node = cluster.node(primary).await?;
        let (session, mut sequence) = (node.session(0).await?, 0);
        // The restricted node restarts twice: first from its log, then from an image that it took while restricted.
        for _ in 0..2 {
            cluster.kill(&[contained])?;
            let process = &mut cluster[contained];
            without_userfaultfd(|| process.start(&[]))?;
            cluster.wait_serves(contained).await?;
            for (evil, _) in EVIL {
                node.execute(request(&session, sequence + 1, "c")).await?;
                sequence += 2;
                trapped_everywhere(&cluster, &session, sequence, evil).await?;
                let counts = call_counts(&cluster).await?;
                ensure!(counts.iter().all(|count| *count == counts[0]), "after {evil:?}: {counts:?}");
            }
            cluster.verify().await?;
            cluster.replicator(&["snapshot", "take", &cluster[contained].name]).await?.exits(0)?;
        }
        // A shared mapping would let the module write to the rollback copy.
        let maps = std::fs::read_to_string(format!("/proc/{}/maps", cluster[contained].pid().context("it runs")?))?;
        let mappings: Vec<&str> = maps.lines().filter(|line| line.contains("replicator-memory")).collect();
        ensure!(!mappings.is_empty() && !mappings.iter().any(|line| line.contains(" rw-s ")), "{mappings:#?}");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn query_that_traps_or_writes_has_no_effect() {
    scenario(async |s| {
        let cluster = hostile_cluster(s).await?;
        let expect_trap = async |node: &mut RawNode, evil: &'static str| {
            let query = QueryRequest { request: evil.into(), ..QueryRequest::default() };
            let status = node.query(query).await.expect_err("it was answered");
            ensure!((status.code(), reason(&status)) == (Code::Aborted, Some(Reason::ModuleTrapped)), "{status:?}");
            anyhow::Ok(())
        };
        // A long query may log the time first. So its replica is compared with the others, which haven't run it.
        let calls = call_counts(&cluster).await?;
        for index in 0..3 {
            expect_trap(&mut cluster.node(index).await?, "l").await?;
            cluster.verify().await?;
        }
        ensure!(call_counts(&cluster).await? == calls, "a query has led to a call of the module");
        until_reached("the log doesn't grow during the queries", async || {
            let before = cluster.verify().await?;
            for index in 0..3 {
                let mut node = cluster.node(index).await?;
                for evil in ["u", "p"] {
                    expect_trap(&mut node, evil).await?;
                }
                for writes in ["g", "z"] {
                    let consistency = Consistency::Local.into();
                    node.query(QueryRequest { request: writes.into(), consistency, ..QueryRequest::default() }).await?;
                }
            }
            let after = cluster.verify().await?;
            // An election adds an entry.
            if before["log_index"] == after["log_index"] {
                ensure!(before["state_hash"] == after["state_hash"], "{after} after {before}");
                return Ok(Ok(()));
            }
            Ok(Err(format!("{after} after {before}")))
        })
        .await
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn requests_and_queries_are_answered_while_endless_queries_run() {
    scenario(async |s| {
        let module = s.file("hostile.wasm", wat::parse_str(HOSTILE)?)?;
        let mut limits = LIMITS;
        limits[3] = "1000000000000"; // An endless query takes many minutes.
        let cluster = s.cluster_with(1, &module, &[&limits[..], &NO_TICKS[..]].concat()).await?;
        let mut node = cluster.node(0).await?;
        let (session, mut endless) = (node.session(0).await?, JoinSet::new());
        for mut node in [node.clone(), node.clone()] {
            endless.spawn(async move { node.query(QueryRequest { request: "l".into(), ..Default::default() }).await });
        }
        let threads = format!("/proc/{}/task", cluster[0].pid().context("it runs")?);
        wait_until("both queries have a thread", async || {
            let names = std::fs::read_dir(&threads)?.flatten().map(|task| std::fs::read(task.path().join("comm")));
            let running = names.flatten().filter(|name| name == b"long-query\n").count();
            ensure!(running == 2, "{running} are running");
            Ok(())
        })
        .await?;
        for sequence in 1..=3 {
            let count = node.execute(request(&session, sequence, "c")).await?.into_inner().response;
            ensure!(call_counts(&cluster).await? == [count], "a query sees the request");
        }
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn endless_queries_let_a_page_pass_are_shown_across_a_swap_and_end_with_their_client() {
    scenario(async |s| {
        // Each query first uses 4 million fuel, so it is long.
        let query = r#"(export "rsm_query") (param $ptr i32) (param $len i32) (result i64)
    (local $op i32)"#;
        let turns =
            "(loop (br_if 0 (i32.lt_u (local.tee $op (i32.add (local.get $op) (i32.const 1))) (i32.const 600000))))";
        ensure!(HOSTILE.contains(query));
        let module = s.file("hostile.wasm", wat::parse_str(HOSTILE.replace(query, &format!("{query} {turns}")))?)?;
        let cluster =
            s.cluster_with(1, &module, &["--query-fuel", "1000000000000", "--request-bytes", "50000"]).await?;
        let (mut node, mut endless) = (cluster.node(0).await?, JoinSet::new());
        for mut node in vec![node.clone(); 40] {
            let query = within(Duration::from_secs(60), QueryRequest { request: "l".into(), ..Default::default() });
            endless.spawn(async move { node.query(query).await });
        }
        let shows = async |expected| {
            let busy = cluster.status(0).await?.busy_methods;
            let shown = busy.first().filter(|method| method.running_queries > 0);
            ensure!(shown.map(|method| method.running_queries + method.waiting_queries) == expected, "{busy:?}");
            Ok(())
        };
        wait_until("the queries run or wait", async || shows(Some(40)).await).await?;
        node.query(QueryRequest { request: "c".into(), ..Default::default() })
            .await
            .context("the caller's own page")?;
        activate(s, &cluster, HOSTILE).await?;
        // The node reads the new module's methods after it has answered the activation.
        for _ in 0..20 {
            shows(Some(40)).await?;
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
        endless.shutdown().await;
        wait_until("the queries have ended", async || shows(None).await).await
    });
}

/// Activates `text` as the second version.
async fn activate(s: &Scenario, cluster: &Cluster, text: &str) -> Result<()> {
    let module = s.file("next.wasm", wat::parse_str(text.replace("version=1", "version=2"))?)?;
    cluster
        .replicator(&["module", "activate", "--skip-check", "--yes", &module.display().to_string()])
        .await?
        .exits(0)?;
    Ok(())
}

#[test]
#[ignore = "computes for seconds: make test-all"]
fn image_follows_a_costly_swap() {
    scenario(async |s| {
        let module = s.file("hostile.wasm", wat::parse_str(HOSTILE)?)?;
        let cluster = s.cluster_with(1, &module, &["--request-bytes", "50000"]).await?;
        // 300 million square roots, each of which waits for the one before.
        let restore = "(param i32 i32 i32 i32) (result i32)";
        let slow = format!(
            "{restore} (local $turn i32) (local $x f64)
             (loop $next local.get $x f64.const 7 f64.add {} local.set $x
               (br_if $next (i32.lt_u (local.tee $turn (i32.add (local.get $turn) (i32.const 1))) (i32.const 30000000))))
             (f64.store (i32.const 600) (local.get $x))",
            "f64.sqrt ".repeat(10)
        );
        activate(s, &cluster, &HOSTILE.replacen(restore, &slow, 1)).await?;
        wait_until("an image follows", async || {
            let log = cluster[0].log_since(0)?;
            ensure!(log.split_once("activated another").is_some_and(|(_, after)| after.contains("took an image")));
            Ok(())
        })
        .await
    });
}

#[test]
#[ignore = "depends on speed: make test-release"]
fn long_queries_do_not_block_writes() {
    scenario(async |s| {
        let module = s.file("hostile.wasm", wat::parse_str(HOSTILE)?)?;
        let mut limits = LIMITS;
        limits[3] = "200000000"; // Each query takes about a tenth of a second.
        let cluster = s.cluster_with(3, &module, &limits).await?;
        let mut node = cluster.node(0).await?;
        let session = node.session(0).await?;
        let mut asked = JoinSet::new();
        for number in 0..200 {
            let consistency = if number % 2 == 0 { Consistency::Linearizable } else { Consistency::Local };
            let endless =
                QueryRequest { request: "l".into(), consistency: consistency.into(), ..QueryRequest::default() };
            let mut node = node.clone();
            asked.spawn(async move { node.query(within(Duration::from_secs(60), endless)).await });
        }
        let first = asked.join_next().await.context("nothing was asked")??.expect_err("it has an end");
        ensure!(reason(&first) == Some(Reason::ModuleTrapped), "{first:?}");
        for sequence in 1..=5 {
            node.execute(request(&session, sequence, "ehello")).await?;
        }
        while asked.try_join_next().is_some() {}
        ensure!(asked.len() > 100, "the writes waited for all but {} of 200 queries", asked.len());
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn init_refuses_a_malformed_module_description() {
    scenario(async |s| {
        let cluster = s.blank(3).await?;
        for (number, wrong) in ["app=HOSTILE version=1 ", "opp=hostile version=1 "].into_iter().enumerate() {
            let text = HOSTILE.replacen("app=hostile version=1 ", wrong, 1);
            let file = s.file(&format!("{number}.wasm"), wat::parse_str(text)?)?;
            cluster.try_init(&file, &LIMITS).await?.exits(1)?.complains_of(&["the module is refused"])?;
        }
        Ok(())
    });
}

#[test]
fn init_refuses_invalid_modules_and_then_accepts_a_valid_one() {
    scenario(async |s| {
        let mut cluster = s.blank(3).await?;
        let wasm = |text: String| wat::parse_str(text).context("the test's own text");
        let import = HOSTILE.replacen("(module", "(module (import \"env\" \"clock\" (func $clock (result i64)))", 1);
        let start = HOSTILE.replacen("(func $panic_text", "(start $panic_text) (func $panic_text", 1);
        let threads = HOSTILE.replacen("(memory (export \"memory\") 2)", "(memory (export \"memory\") 2 4 shared)", 1);
        let missing = HOSTILE.replacen("(export \"rsm_query\")", "(export \"rsm_qwery\")", 1);
        let describe = HOSTILE.replacen("app=hostile", "app=hosti\\00e", 1);
        let bad = [
            ("import", wasm(import)?, "import"),
            ("start", wasm(start)?, "start"),
            ("threads", wasm(threads)?, ""),
            ("missing", wasm(missing)?, "rsm_query"),
            ("describe", wasm(describe)?, ""),
            ("empty", Vec::new(), ""),
            ("text", b"#!/bin/sh\necho no module".to_vec(), ""),
            ("cut", wasm(HOSTILE.to_owned())?[..200].to_vec(), ""),
        ];
        for (name, bytes, word) in bad {
            let file = s.file(&format!("{name}.wasm"), bytes)?;
            let refused =
                cluster.try_init(&file, &[]).await?.exits(1)?.complains_of(&["the module is refused", word])?;
            ensure!(!refused.stderr.contains('\u{1b}') && refused.stdout.is_empty(), "{refused:?}");
            for index in 0..3 {
                let status = cluster.status(index).await?;
                ensure!(status.state() == NodeState::Blank && status.cluster_id.is_empty(), "{name}: {status:?}");
            }
        }
        let refused = cluster.try_init(&s.dir().join("nowhere.wasm"), &[]).await?;
        refused.exits(1)?.complains_of(&["nowhere.wasm"])?;
        // This module can be loaded, but fails at genesis. That must be found before the cluster is created.
        let greedy = s.file("greedy.wasm", wasm(HOSTILE.to_owned())?)?;
        cluster.try_init(&greedy, &[]).await?.exits(1)?.complains_of(&["rsm_input", "don't fit"])?;
        let config = s.file("config", "max_counters=many")?.display().to_string();
        let told = cluster.try_init(&module("counter"), &["--app-config", &config]).await?;
        told.exits(1)?.complains_of(&["max_counters must be a number"])?;
        let told = cluster.try_init(&module("counter"), &["--session-ttl-ms", "1"]).await?;
        told.exits(1)?.complains_of(&["session_ttl_us"])?;
        cluster.init(&module("counter"), &[]).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn module_gets_the_fuel_that_it_has_planned_for_its_setup() {
    scenario(async |s| {
        // The setup takes the fuel of two requests and a half.
        let planning = |requests: u32| {
            let exports = format!(
                r#"(global (export "rsm_setup") i32 (i32.const 640))
                (func (export "rsm_plan") (param i32) (result i32) (i32.const {requests}))
                (func (export "rsm_init") (param i32 i32) (result i32) (local $i i32)
                  (loop (br_if 0 (i32.lt_u (local.tee $i (i32.add (local.get $i) (i32.const 1))) (i32.const 7000000))))
                  (i32.const 0))
                (func"#
            );
            HOSTILE.replace(r#"(func (export "rsm_init")"#, &exports)
        };
        let cluster = s.cluster_with(1, &s.file("first.wasm", wat::parse_str(planning(2))?)?, &LIMITS).await?;
        let refused = activate(s, &cluster, &planning(1)).await.expect_err("it has planned too little");
        ensure!(format!("{refused:#}").contains("fuel"), "{refused:#}");
        activate(s, &cluster, &planning(2)).await
    });
}
