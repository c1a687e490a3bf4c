//! Tests `replicator call` and `query`: raw requests from the command line, which are executed exactly once even if the
//! program is killed.

use std::{
    fs,
    io::{ErrorKind, Write as _},
    os::{
        fd::OwnedFd,
        unix::{fs::PermissionsExt as _, net::UnixStream},
    },
    process::Stdio,
};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{
    Cluster, CommandOutput, command_with, module, replicator, run_with, scenario, until_reached, wait_until,
};
use serde_json::Value;
use tokio::{io::AsyncWriteExt as _, process::Command};

/// Prevents ticks of the session clock, so that no session expires.
const NO_TICKS: [&str; 4] = ["--tick-ms", "600000", "--session-ttl-ms", "1800000"];

/// Runs `replicator` with this standard input.
async fn run_with_input(cluster: &Cluster, args: &[&str], input: impl AsRef<[u8]>) -> Result<CommandOutput> {
    run_with(&replicator(), args, &[("REPLICATOR_ENDPOINTS", &cluster.endpoints().join(","))], input.as_ref()).await
}

/// The error that the command printed as JSON to standard error.
fn error(ran: &CommandOutput) -> Result<Value> {
    let json: Value = serde_json::from_str(&ran.stderr).with_context(|| format!("no JSON: {}", ran.stderr))?;
    Ok(json["error"].clone())
}

#[test]
#[ignore = "a further case: make test-all"]
fn requests_and_responses_support_text_files_and_hexadecimal() {
    scenario(async |s| {
        let cluster = s.cluster_with(1, &module("echo"), &NO_TICKS).await?;
        let bytes: Vec<u8> = (0..=255).collect();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let file = s.file("request", &bytes)?.display().to_string();
        for command in ["call", "query"] {
            let told = cluster.replicator(&[command, "grüße"]).await?.exits(0)?;
            ensure!(told.stdout == "grüße\n" && told.stderr.is_empty(), "{told:?}");
            for form in [&["--file", file.as_str()][..], &["--hex", &hex]] {
                let args: Vec<&str> = [command].iter().chain(form).copied().collect();
                let told = cluster.replicator(&args).await?.exits(0)?;
                ensure!(told.stdout == format!("{hex}\n"), "bytes are not shown as hex: {told:?}");
                let json = cluster.replicator(&[&args[..], &["-o", "json"]].concat()).await?.exits(0)?.json()?;
                ensure!(json["response_hex"] == hex && json["response"].is_null(), "{json}");
            }
            let told =
                run_with_input(&cluster, &[command, "--file", "-", "--raw"], "no end of line").await?.exits(0)?;
            ensure!(told.stdout == "no end of line" && told.stderr.is_empty(), "{told:?}");
            let told = cluster.replicator(&[command, ""]).await?.exits(0)?;
            ensure!(told.stdout == "\n", "{told:?}");
            let json = cluster.replicator(&[command, "\u{1b}[2J", "-o", "json"]).await?.exits(0)?.json()?;
            ensure!(json["response"] == "\u{1b}[2J" && json["log_index"].as_u64() > Some(0), "{json}");
            let told = cluster.replicator(&[command, "\u{1b}[2J"]).await?.exits(0)?;
            ensure!(told.stdout == "1b5b324a\n", "an escape code reached the terminal: {told:?}");
            for wrong in [&["a", "--stdin"][..], &[], &["--hex", "0g"], &["--hex", "123"], &["a", "--window", "3"]] {
                let args: Vec<&str> = [command].iter().chain(wrong).copied().collect();
                cluster.replicator(&args).await?.exits(2).with_context(|| format!("{args:?}"))?;
            }
        }
        let json = cluster.replicator(&["call", "x", "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(json["sequence"] == 1 && json["epoch"].as_u64() > Some(0), "{json}");
        ensure!(json["state_digest"].as_str().map(str::len) == Some(16) && json["session"].is_null(), "{json}");
        // Each call closes its session.
        let sessions = cluster.status(0).await?.sessions;
        ensure!(sessions == 0, "{sessions} sessions are open");
        Ok(())
    });
}

#[test]
fn lines_are_executed_and_answered_in_order() {
    scenario(async |s| {
        const LINES: u64 = 3_000;
        let cluster = s.cluster(3, &module("counter")).await?;
        let input = "add x 1\n".repeat(LINES as usize);
        let expected: String = (1..=LINES).map(|n| format!("{n}\n")).collect();
        let told = run_with_input(&cluster, &["call", "--stdin", "--window", "500"], &input).await?.exits(0)?;
        ensure!(told.stdout == expected, "the answers are not 1 to {LINES} in order");
        let file = s.dir().join("session").display().to_string();
        let args = ["call", "--stdin", "--session", &file, "-o", "json"];
        let told = run_with_input(&cluster, &args, "add y 1\nget y\n\nadd y 1").await?.exits(0)?;
        let lines: Vec<Value> = told.stdout.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        let answers: Vec<_> = lines.iter().filter_map(|line| line["response"].as_str()).collect();
        ensure!(answers == ["1", "1", "2"], "{answers:?}");
        let numbers: Vec<_> = lines.iter().map(|line| (line["line"].as_u64(), line["sequence"].as_u64())).collect();
        ensure!(numbers == [(1, 1), (2, 2), (4, 3)].map(|(line, n)| (Some(line), Some(n))), "{numbers:?}");
        let told = run_with_input(&cluster, &["query", "--stdin"], "get x\nget y\n".repeat(500)).await?.exits(0)?;
        ensure!(told.stdout == format!("{LINES}\n2\n").repeat(500), "the answers are not in the order of the lines");
        let hex =
            run_with_input(&cluster, &["query", "--stdin", "--hex"], "6765742078\n67 65 74 20 79\n").await?.exits(0)?;
        ensure!(hex.stdout == format!("{LINES}\n2\n"), "{hex:?}");
        // A malformed line ends the input. All lines before it are executed.
        let args = ["call", "--stdin", "--hex"];
        let told = run_with_input(&cluster, &args, "6765742078\n0g\n6765742078\n")
            .await?
            .exits(1)?
            .complains_of(&["line 2"])?;
        ensure!(told.stdout == format!("{LINES}\n"), "{told:?}");
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn query_sees_its_minimum_log_index_or_session() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("counter")).await?;
        let file = s.dir().join("session").display().to_string();
        let written =
            cluster.replicator(&["call", "--session", &file, "-o", "json", "add x 1"]).await?.exits(0)?.json()?;
        let index = written["log_index"].as_u64().context("no log index")?;
        for (flags, node) in [
            (&["--consistency", "linearizable"][..], None),
            (&["--min-log-index", &index.to_string(), "--node", "n2"], Some("n2")),
            (&["--session", &file, "--node", "n3"], Some("n3")),
            (&["--session", &file, "--consistency", "session"], None),
        ] {
            let args: Vec<&str> = ["query", "-o", "json", "get x"].iter().chain(flags).copied().collect();
            let told = cluster.replicator(&args).await?.exits(0)?.json()?;
            ensure!(told["response"] == "1" && told["log_index"].as_u64() >= Some(index), "{flags:?}: {told}");
            ensure!(node.is_none_or(|node| told["node_id"] == node), "{flags:?}: {told}");
        }
        let future = (index + 100_000).to_string();
        let args = ["query", "--min-log-index", &future, "--deadline", "1", "-o", "json", "get x"];
        let told = cluster.replicator(&args).await?.exits(1)?;
        ensure!(error(&told)?["message"].as_str().is_some_and(|message| !message.is_empty()), "{told:?}");
        for wrong in [&["--consistency", "session"][..], &["--consistency", "local", "--min-log-index", "3"]] {
            let args: Vec<&str> = ["query", "get x"].iter().chain(wrong).copied().collect();
            cluster.replicator(&args).await?.exits(2)?;
        }
        // Without a majority, a node still answers local queries.
        cluster.kill(&[0, 2])?;
        let local = ["query", "--node", &cluster[1].client_address, "--consistency", "local", "get x"];
        ensure!(cluster.replicator(&local).await?.exits(0)?.stdout == "1\n", "the local answer");
        let told = cluster.replicator(&["query", "--deadline", "1.5", "-o", "json", "get x"]).await?.exits(1)?;
        ensure!(!error(&told)?["message"].is_null(), "{told:?}");
        let unknown = cluster.replicator(&["query", "--node", "n9", "get x"]).await?.exits(1)?;
        unknown.complains_of(&["n9", "replicator status"])?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn trap_is_reported_with_its_log_index() {
    scenario(async |s| {
        // This module echoes the text after an `e`, and panics at a `p`.
        let hostile = s.file("hostile.wasm", wat::parse_str(include_str!("hostile.wat"))?)?;
        let cluster = s.cluster_with(3, &hostile, &["--request-bytes", "50000"]).await?;
        let file = s.dir().join("session").display().to_string();
        let told = cluster.replicator(&["call", "--session", &file, "-o", "json", "p"]).await?.exits(1)?;
        let error = error(&told)?;
        ensure!(error["reason"] == "MODULE_TRAPPED" && error["log_index"].as_u64() > Some(0), "{error}");
        ensure!(told.stdout.is_empty(), "{told:?}");
        let index = error["log_index"].to_string();
        let told = cluster.replicator(&["call", "p"]).await?.exits(1)?.complains_of(&["trapped", "log index"])?;
        ensure!(!told.stderr.contains(&format!("index {index}:")), "two traps in one place: {told:?}");
        // The trap has used its sequence number, and the session continues.
        let told = cluster.replicator(&["call", "--session", &file, "-o", "json", "e"]).await?.exits(0)?.json()?;
        ensure!(told["sequence"] == 2, "{told}");
        // Lines after a trap are still executed.
        let told = run_with_input(&cluster, &["call", "--stdin", "-o", "json"], "e1\np\ne2\n").await?.exits(1)?;
        let lines: Vec<Value> = told.stdout.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        ensure!(lines.len() == 3 && lines[1]["error"]["reason"] == "MODULE_TRAPPED", "{lines:?}");
        ensure!(lines[0]["response"] == "1" && lines[2]["response"] == "2", "{lines:?}");
        Ok(())
    });
}

/// Returns an output whose buffer is full, and its other end. Each write blocks for as long as that end is open.
fn blocked_output() -> Result<(Stdio, UnixStream)> {
    let (mut output, unread) = UnixStream::pair()?;
    output.set_nonblocking(true)?;
    let full = loop {
        if let Err(error) = output.write_all(&[0; 4_096]) {
            break error;
        }
    };
    ensure!(full.kind() == ErrorKind::WouldBlock, "can't fill the output: {full}");
    output.set_nonblocking(false)?;
    Ok((OwnedFd::from(output).into(), unread))
}

/// Kills a call that adds to the counter `x`, after its request has reached the log, and before it can print an answer.
/// Checks first, with paused followers, that the call saves its request before there is an answer.
async fn kill_between_proposal_and_answer(cluster: &Cluster, args: &[&str], input: &str) -> Result<()> {
    let session = args.iter().skip_while(|arg| **arg != "--session").nth(1).context("no session file")?;
    let primary = cluster.wait_primary().await?;
    let (saved, counted) = (fs::read(session)?, cluster.counter_at(primary, "x").await?);
    for follower in cluster.others(primary) {
        cluster[follower].pause()?;
    }
    let (output, _unread) = blocked_output()?;
    let mut command = command_with(&replicator(), args, &[("REPLICATOR_ENDPOINTS", &cluster[primary].client_address)]);
    command.args(["--deadline", "600"]).stdin(Stdio::piped()).stdout(output);
    let mut call = Command::from(command).kill_on_drop(true).spawn()?;
    call.stdin.take().context("no input")?.write_all(input.as_bytes()).await?;
    wait_until("the call saves its request", async || {
        ensure!(fs::read(session)? != saved, "the file is unchanged");
        Ok(())
    })
    .await?;
    for follower in cluster.others(primary) {
        cluster[follower].resume()?;
    }
    wait_until("the request is executed", async || {
        ensure!(cluster.counter_at(primary, "x").await? > counted, "the counter is still {counted}");
        Ok(())
    })
    .await?;
    ensure!(call.try_wait()?.is_none(), "the call ended without printing an answer");
    Ok(call.kill().await?)
}

#[test]
fn killed_call_is_completed_by_repeating_it_and_executed_once() {
    scenario(async |s| {
        let cluster = s.cluster_with(3, &module("counter"), &NO_TICKS).await?;
        let path = s.dir().join("session");
        let file = path.display().to_string();
        let first = cluster.replicator(&["call", "--session", &file, "add x 1"]).await?.exits(0)?;
        ensure!(first.stdout == "1\n", "{first:?}");
        ensure!(fs::metadata(&path)?.permissions().mode() & 0o777 == 0o600, "others can read the session");
        // The same command again uses the same sequence number.
        let args = ["call", "--session", &file, "add x 10"];
        kill_between_proposal_and_answer(&cluster, &args, "").await?;
        let json = ["call", "--session", &file, "-o", "json", "add x 10"];
        let again = cluster.replicator(&json).await?.exits(0)?;
        let told = again.json()?;
        ensure!(told["response"] == "11" && told["sequence"] == 2 && told["repeated"] == true, "{told}");
        ensure!(again.stderr.contains("interrupted earlier; it is not executed twice"), "{again:?}");
        // Another command finishes the interrupted request first, and reports that.
        kill_between_proposal_and_answer(&cluster, &args, "").await?;
        let other = cluster.replicator(&["call", "--session", &file, "add x 100"]).await?.exits(0)?;
        ensure!(other.stdout == "121\n", "{other:?}");
        other.complains_of(&["request 3, interrupted earlier, was executed at log index", "answered: 21"])?;
        // Now the same request counts as a new one.
        let new = cluster.replicator(&json).await?.exits(0)?.json()?;
        ensure!(new["response"] == "131" && new["sequence"] == 5 && new["repeated"].is_null(), "{new}");
        cluster.expect_counter("x", 131).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn killed_call_resumes_after_the_last_answered_line() {
    scenario(async |s| {
        let cluster = s.cluster_with(3, &module("counter"), &NO_TICKS).await?;
        let file = s.dir().join("session").display().to_string();
        let args = ["call", "--session", &file, "--stdin"];
        let lines: Vec<String> = (1..=40).map(|n| format!("add x {n}\n")).collect();
        let done = run_with_input(&cluster, &args, lines[..10].concat()).await?.exits(0)?;
        ensure!(done.stdout.lines().count() == 10, "{done:?}");
        kill_between_proposal_and_answer(&cluster, &args, &lines[10..30].concat()).await?;
        // None of the remaining lines had an answer, so the input continues there.
        let done = run_with_input(&cluster, &args, lines[10..].concat()).await?.exits(0)?;
        let sums: Vec<u64> = (11..=40).map(|n| n * (n + 1) / 2).collect();
        let told: Vec<u64> = done.stdout.lines().map(str::parse).collect::<Result<_, _>>()?;
        ensure!(told == sums, "{told:?}");
        cluster.expect_counter("x", 820).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn call_with_an_unknown_outcome_is_completed_later() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("counter")).await?;
        let file = s.dir().join("session").display().to_string();
        cluster.replicator(&["call", "--session", &file, "add x 1"]).await?.exits(0)?;
        let args = ["call", "--session", &file, "--deadline", "2", "-o", "json", "add x 1"];
        // A call that starts late is refused without an effect, because the primary has noticed that it is alone.
        let (primary, told) = until_reached("a call has an unknown outcome", async || {
            let primary = cluster.wait_primary().await?;
            for follower in cluster.others(primary) {
                cluster[follower].pause()?;
            }
            let told = error(&cluster.replicator(&args).await?.exits(1)?)?;
            if told["reason"] == "OUTCOME_UNKNOWN" {
                return Ok(Ok((primary, told)));
            }
            ensure!(fs::read_to_string(&file)?.contains("\"unanswered\": []"), "the request is kept after {told}");
            for follower in cluster.others(primary) {
                cluster[follower].resume()?;
            }
            Ok(Err(told.to_string()))
        })
        .await?;
        ensure!(told["message"].as_str().is_some_and(|told| told.contains("give the same command again")), "{told}");
        // The request is still unfinished, because no node can answer.
        cluster.replicator(&args).await?.exits(1)?.complains_of(&["interrupted earlier, has to be finished first"])?;
        for follower in cluster.others(primary) {
            cluster[follower].resume()?;
        }
        let found = wait_until("the cluster answers again", async || {
            cluster.replicator(&["call", "--session", &file, "-o", "json", "add x 1"]).await?.exits(0)?.json()
        });
        let found = found.await?;
        ensure!(found["response"] == "2" && found["sequence"] == 2, "{found}");
        cluster.expect_counter("x", 2).await?;
        // Without a session file, the result can't be asked for later, and the message says so.
        cluster.kill(&[0, 1, 2])?;
        until_reached("a call tries to connect before its deadline", async || {
            let none = cluster.replicator(&["call", "--deadline", "1", "-o", "json", "add x 1"]).await?.exits(1)?;
            let has_tried = error(&none)?["message"].as_str().is_some_and(|told| told.contains("cannot connect"));
            Ok(if has_tried { Ok(()) } else { Err(none.stderr) })
        })
        .await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn refused_line_leaves_no_sequence_gap_for_the_next_call() {
    scenario(async |s| {
        let cluster = s.cluster_with(3, &module("counter"), &["--request-bytes", "5000"]).await?;
        let file = s.dir().join("session").display().to_string();
        let args = ["call", "--session", &file, "--stdin"];
        let input = format!("add x 1\n{}\n{}", "x".repeat(6_000), "add x 1\n".repeat(8));
        let mut sum = 0;
        // The refused line is in the middle of the input, and then the first line of the input.
        for input in [&input[..], &input[8..]] {
            let told = run_with_input(&cluster, &args, input)
                .await?
                .exits(1)?
                .complains_of(&["stopped at line", "too large"])?;
            // Exactly the lines that were reported as executed have an effect.
            sum += told.stdout.lines().filter(|line| line.parse::<u64>().is_ok()).count() as u64;
            cluster.expect_counter("x", sum).await?;
            let next = cluster.replicator(&["call", "--session", &file, "add x 1"]).await?.exits(0)?;
            sum += 1;
            ensure!(next.stdout == format!("{sum}\n") && next.stderr.is_empty(), "{next:?}");
            let again = run_with_input(&cluster, &args, "add x 1\nadd x 1\n").await?.exits(0)?;
            ensure!(again.stdout == format!("{}\n{}\n", sum + 1, sum + 2), "{again:?}");
            sum += 2;
            cluster.expect_counter("x", sum).await?;
        }
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn expired_or_damaged_session_file_is_reported_with_a_remedy() {
    scenario(async |s| {
        let cluster = s.cluster_with(1, &module("counter"), &["--tick-ms", "300", "--session-ttl-ms", "1000"]).await?;
        let path = s.dir().join("session");
        let file = path.display().to_string();
        let args = ["call", "--session", &file, "-o", "json", "add x 1"];
        // On a busy machine, the session may expire before its first request.
        wait_until("a call succeeds", async || {
            let _ = fs::remove_file(&path); // The first time there is none.
            cluster.replicator(&args).await?.exits(0)
        })
        .await?;
        wait_until("the session expires", async || {
            let sessions = cluster.status(0).await?.sessions;
            ensure!(sessions == 0, "{sessions} sessions are open");
            Ok(())
        })
        .await?;
        let gone = cluster.replicator(&args).await?.exits(1)?;
        ensure!(error(&gone)?["reason"] == "SESSION_EXPIRED", "{gone:?}");
        gone.complains_of(&["remove", "session"])?;
        cluster.replicator(&["limits", "--session-ttl-ms", "600000"]).await?.exits(0)?;
        let next = (cluster.counter_at(0, "x").await? + 1).to_string();
        fs::remove_file(&path)?;
        let anew = cluster.replicator(&args).await?.exits(0)?.json()?;
        ensure!(anew["sequence"] == 1 && anew["response"] == next, "{anew}");
        fs::write(&path, "{}")?;
        cluster.replicator(&args).await?.exits(1)?.complains_of(&["holds no session", "remove this one"])?;
        ensure!(fs::read_to_string(&path)? == "{}", "it was written over");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn request_that_is_too_large_uses_no_sequence_number() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("counter")).await?;
        let file = s.dir().join("session").display().to_string();
        let args = ["call", "--session", &file, "-o", "json", "add x 1"];
        let large = s.file("large", vec![b' '; 2 << 20])?.display().to_string();
        let told = cluster.replicator(&["call", "--session", &file, "--file", &large, "-o", "json"]).await?.exits(1)?;
        ensure!(error(&told)?["reason"] == "REQUEST_TOO_LARGE", "{told:?}");
        ensure!(cluster.replicator(&args).await?.exits(0)?.json()?["sequence"] == 1, "the number was used up");
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn old_copy_of_a_session_file_executes_nothing_twice() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("counter")).await?;
        let path = s.dir().join("session");
        let file = path.display().to_string();
        let args = ["call", "--session", &file, "-o", "json", "add x 1"];
        cluster.replicator(&args).await?.exits(0)?;
        let old = fs::read_to_string(&path)?;
        for _ in 0..2 {
            cluster.replicator(&args).await?.exits(0)?;
        }
        // The cluster has already forgotten the file's next sequence number.
        fs::write(&path, &old)?;
        let told = cluster.replicator(&args).await?.exits(1)?;
        ensure!(error(&told)?["reason"] == "SEQUENCE_STALE", "{told:?}");
        cluster.expect_counter("x", 3).await?;
        let next = cluster.replicator(&args).await?.exits(0)?.json()?;
        ensure!(next["sequence"] == 4 && next["response"] == "4", "it is not in step again: {next}");
        // The same with pending requests in the file: two whose answers are forgotten, one whose sequence number
        // another request has used, and one that was never sent.
        let hex = |request: &str| request.bytes().map(|byte| format!("{byte:02x}")).collect::<String>();
        let under_way = [hex("add x 1"), hex("add x 1"), hex("add x 100"), hex("add x 1000")];
        let under_way = under_way.map(|request| format!("\"{request}\"")).join(", ");
        ensure!(old.contains("\"next_sequence\": 2") && old.contains("\"unanswered\": []"), "{old}");
        fs::write(&path, old.replace("\"unanswered\": []", &format!("\"unanswered\": [{under_way}]")))?;
        let told = cluster.replicator(&["call", "--session", &file, "add x 10000"]).await?.exits(0)?;
        let told = told.complains_of(&[
            "request 2, interrupted earlier, was executed; its answer is no longer kept",
            "request 3, interrupted earlier, was executed; its answer is no longer kept",
            "request 4, interrupted earlier, was not executed: its number was used for another",
            "request 5, interrupted earlier, was executed at log index",
            "answered: 1004",
        ])?;
        ensure!(told.stdout == "11004\n", "{told:?}");
        cluster.expect_counter("x", 11_004).await
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn lines_that_a_service_cannot_read_are_named_and_fail_the_command() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("hall")).await?;
        let book = |seat: &str| format!(r#"{{"book": {{"seat": "{seat}", "name": "ann"}}}}"#);
        let input = [&book("1-1"), " \r", r#"{"book": {"id": 7}}"#, &book("1-2"), "nonsense"].join("\n");
        let told = run_with_input(&cluster, &["call", "--stdin"], &input).await?.exits(1)?;
        let told = told.complains_of(&["line 3: ", "line 5: ", "couldn't read line 3 and 1 later line"])?;
        ensure!(told.stdout.lines().count() == 4, "not one answer for each request: {told:?}");
        let told =
            run_with_input(&cluster, &["query", "--stdin", "-o", "json"], "\"free\"\n\"what\"\n").await?.exits(1)?;
        ensure!(error(&told)?["message"] == "the service couldn't read line 2", "{told:?}");
        ensure!(told.stdout.contains("998"), "the good lines weren't executed: {told:?}");
        // PowerShell writes UTF-16.
        let wide =
            |text: &str| format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        run_with_input(&cluster, &["call", "--stdin"], wide(&book("1-3"))).await?.exits(0)?;
        let told = run_with_input(&cluster, &["query", "--file", "-"], wide("\"free\"")).await?.exits(0)?;
        ensure!(told.stdout.contains("997"), "{told:?}");
        // A method that refuses a request has read it.
        run_with_input(&cluster, &["call", "--stdin"], book("1-1") + "\n\n").await?.exits(0)?;
        let sessions = cluster.status(0).await?.sessions;
        ensure!(sessions == 0, "{sessions} sessions are open");
        Ok(())
    });
}
