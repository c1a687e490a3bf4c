//! Tests the chat with two users: the program `chat` with three nodes.

use std::{fs, path::PathBuf, process::Stdio};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{
    Cluster, CommandOutput, DEFAULT_TIMEOUT, Scenario, chat, module, run_with, scenario, source, wait_until,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::timeout,
};

/// A module of release 0.8, which clusters have stored. Schema 4 is its `chat.wasm`. Schema 1 is its `chat-v1.wasm`, which
/// has only mailboxes: no groups, and no feed.
pub(crate) fn chat_of_schema(schema: u32) -> PathBuf {
    source().join(format!("statemachine/chat/tests/stored/schema-{schema}.wasm"))
}

pub(crate) struct User {
    name: &'static str,
    endpoints: String,
    state_dir: PathBuf,
    password: String,
}

impl User {
    pub(crate) fn new(s: &Scenario, cluster: &Cluster, name: &'static str) -> Self {
        let state_dir = s.dir().join(format!("home-of-{name}"));
        Self { name, endpoints: cluster.endpoints().join(","), state_dir, password: format!("the password of {name}") }
    }

    pub(crate) async fn run(&self, args: &[&str]) -> Result<CommandOutput> {
        self.run_with(args, b"").await
    }

    pub(crate) async fn run_with(&self, args: &[&str], input: &[u8]) -> Result<CommandOutput> {
        let state_dir = self.state_dir.display().to_string();
        let environment = [
            ("CHAT_ENDPOINTS", self.endpoints.as_str()),
            ("CHAT_STATE_DIR", &state_dir),
            ("CHAT_PASSWORD", &self.password),
            ("CHAT_DEADLINE", "20"),
        ];
        run_with(&chat(), args, &environment, input).await
    }

    pub(crate) async fn json(&self, args: &[&str]) -> Result<Value> {
        self.run(&[&["-o", "json"], args].concat()).await?.exits(0)?.json()
    }

    /// Runs a command that must fail with these words.
    pub(crate) async fn refused(&self, args: &[&str], words: &[&str]) -> Result<()> {
        self.run(args).await?.exits(1)?.complains_of(words)?;
        Ok(())
    }

    pub(crate) async fn enter(&self) -> Result<()> {
        self.json(&["register", self.name]).await?;
        self.json(&["login", self.name]).await?;
        Ok(())
    }
}

#[test]
fn operator_requires_invitations_and_blocks_an_account() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("chat")).await?;
        let [operator, bob, eve] = ["operator", "bob", "eve"].map(|name| User::new(s, &cluster, name));
        operator.json(&["settings", "registration=invited"]).await?;
        bob.refused(&["register", "bob"], &["needs an invitation", "--invitation CODE"]).await?;
        let code = operator.run(&["invitation"]).await?.exits(0)?.stdout;
        bob.json(&["register", "bob", "--invitation", &code]).await?;
        eve.refused(&["register", "eve", "--invitation", &code], &["used up"]).await?;

        bob.json(&["login", "bob"]).await?;
        operator.json(&["block", "Bob"]).await?;
        bob.run(&["whoami"]).await?.exits(1)?;
        bob.refused(&["login", "bob"], &["is blocked"]).await?;
        ensure!(operator.json(&["block"]).await?["accounts"] == json!(["bob"]));
        operator.json(&["block", "bob", "--off"]).await?;
        bob.json(&["login", "bob"]).await.map(drop)
    });
}

#[test]
fn reactions_and_edits_notify_sender_and_recipient() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("chat")).await?;
        let (alice, bob) = (User::new(s, &cluster, "alice"), User::new(s, &cluster, "bob"));
        alice.enter().await?;
        bob.enter().await?;
        let id = alice.json(&["send", "bob", "helo"]).await?["message_id"].to_string();
        let (mut talk, _) = alice.talk().await?;
        bob.json(&["react", &id, "👍"]).await?;
        let told = talk.event("reaction", |_| true).await?;
        ensure!((&told["from"], &told["reaction"]) == (&"bob".into(), &"👍".into()), "{told}");
        talk.say("/to bob").await?;
        talk.say(&format!("/edit {id} hello")).await?;
        talk.event("changed", |event| event["pushed_to"] == 1).await?;
        let mut heard = String::new();
        wait_until("bob hears of the edit", async || {
            // The command continues after the last event that it has shown.
            heard += &bob.run(&["listen", "--timeout", "1"]).await?.exits(0)?.stdout;
            ensure!(heard.contains("edited: ") && heard.contains("hello (edited) [👍 bob]"), "{heard:?}");
            Ok(())
        })
        .await?;
        let mailbox = bob.json(&["messages"]).await?;
        let message = &mailbox["messages"][0];
        ensure!((&message["text"], &message["reaction"]) == (&"hello".into(), &"👍".into()), "{mailbox}");
        bob.refused(&["edit", "bob", &id, "forged"], &["no such message of yours"]).await?;
        bob.refused(&["react", "99", "👍"], &["no such message"]).await?;
        talk.end().await?;
        cluster.verify().await?;
        Ok(())
    });
}

/// The words of the error for a request that the active module doesn't support.
const UNSUPPORTED: &[&str] = &["doesn't support this", "`replicator module activate chat.wasm`"];

#[test]
#[ignore = "a further case: make test-all"]
fn version_1_rejects_only_new_reactions_and_edits() {
    scenario(async |s| {
        let cluster = s.cluster(1, &module("chat")).await?;
        let alice = User::new(s, &cluster, "alice");
        alice.enter().await?;
        alice.json(&["group", "new", "team"]).await?;
        let id = alice.json(&["send", "team", "helo"]).await?["message_id"].to_string();
        alice.json(&["edit", "team", &id, "hello"]).await?;
        let bob = User::new(s, &cluster, "bob");
        bob.enter().await?;
        alice.json(&["group", "invite", "team", "bob"]).await?;
        bob.json(&["react", &id, "👍"]).await?;
        bob.json(&["read"]).await?; // The notice of his invitation.
        let history = alice.json(&["history", "team"]).await?;

        let v1 = module("chat-v1").display().to_string();
        let swapped = cluster.replicator(&["module", "activate", &v1, "-o", "json"]).await?.exits(0)?.json()?;
        ensure!(swapped["losses"] == json!([]), "{swapped}");
        bob.refused(&["react", &id, "👎"], UNSUPPORTED).await?;
        alice.refused(&["edit", "team", &id, "ho"], UNSUPPORTED).await?;
        ensure!(alice.json(&["history", "team"]).await? == history, "version 1 shows another history");
        alice.json(&["send", "bob", "hi"]).await?;
        ensure!(texts(&bob.json(&["read"]).await?)? == ["hi"]);

        cluster.replicator(&["module", "rollback"]).await?.exits(0)?;
        ensure!(alice.json(&["history", "team"]).await? == history, "the swaps have changed the history");
        Ok(())
    });
}

#[test]
fn stored_module_without_a_feed_is_reported_and_swapped_out() {
    scenario(async |s| {
        // This `chat` can't write to the stored module, so that module gets its data by a swap.
        let cluster = s.cluster(1, &chat_of_schema(4)).await?;
        let alice = User::new(s, &cluster, "alice");
        alice.enter().await?;
        alice.json(&["send", "alice", "kept"]).await?;
        cluster
            .replicator(&["module", "activate", "--yes", &chat_of_schema(1).display().to_string()])
            .await?
            .exits(0)?;
        // The empty command is the interactive mode.
        for command in ["read", "listen", "messages", "whoami", "chats", "send alice lost", "", "login alice"] {
            let words: Vec<&str> = command.split_whitespace().collect();
            let output = alice.run(&words).await?.exits(1)?.complains_of(UNSUPPORTED)?;
            ensure!(output.stdout.is_empty(), "chat {command}: {output:?}");
        }
        let today = module("chat").display().to_string();
        cluster.replicator(&["module", "activate", &today]).await?.exits(0)?.complains_of(&["can't be rolled back"])?;
        ensure!(texts(&alice.json(&["read"]).await?)? == ["kept"]);
        Ok(())
    });
}

/// A running `chat` without a command, which prints JSON.
struct Talk {
    child: Child,
    input: Option<ChildStdin>,
    output: Lines<BufReader<ChildStdout>>,
    heard: Vec<Value>,
}

impl User {
    /// Starts a talk that is connected to this node. Clients choose their node at random, so this may take several
    /// attempts.
    async fn talk_at(&self, node: &str) -> Result<Talk> {
        for _ in 0..50 {
            let (talk, at) = self.talk().await?;
            if at == node {
                return Ok(talk);
            }
            talk.end().await?;
        }
        anyhow::bail!("no talk came to {node}")
    }

    /// Starts a talk, and waits until it is ready. Returns it with the node to which it is connected.
    async fn talk(&self) -> Result<(Talk, String)> {
        let mut command = Command::new(chat());
        command
            .args(["-o", "json"])
            .env("CHAT_ENDPOINTS", &self.endpoints)
            .env("CHAT_STATE_DIR", &self.state_dir)
            .env("CHAT_PASSWORD", &self.password)
            .env_remove("CHAT_USER")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut child = command.spawn().context("can't start chat")?;
        let (input, output) = (child.stdin.take(), child.stdout.take().context("no output")?);
        let mut talk = Talk { child, input, output: BufReader::new(output).lines(), heard: Vec::new() };
        talk.event("ready", |_| true).await?;
        talk.say("/who").await?;
        let who = talk.event("who", |_| true).await?;
        let node = who["node"].as_str().context("at no node")?.to_owned();
        Ok((talk, node))
    }
}

impl Talk {
    async fn say(&mut self, line: &str) -> Result<()> {
        self.write(&format!("{line}\n")).await
    }

    async fn write(&mut self, text: &str) -> Result<()> {
        let input = self.input.as_mut().context("all was said")?;
        input.write_all(text.as_bytes()).await?;
        Ok(input.flush().await?)
    }

    /// Waits for an event, or returns one that has already arrived. Events and acknowledgements have no fixed order.
    async fn event(&mut self, kind: &str, wanted: impl Fn(&Value) -> bool) -> Result<Value> {
        if let Some(event) = self.heard.iter().find(|event| event["event"] == kind && wanted(event)) {
            return Ok(event.clone());
        }
        let waiting = async {
            while let Some(line) = self.output.next_line().await? {
                let event: Value = serde_json::from_str(&line).with_context(|| format!("no JSON: {line}"))?;
                self.heard.push(event.clone());
                if event["event"] == kind && wanted(&event) {
                    return Ok(event);
                }
            }
            anyhow::bail!("the talk ended")
        };
        let came = timeout(DEFAULT_TIMEOUT, waiting).await.context("it did not come").flatten();
        came.with_context(|| format!("{kind} after {:?}", self.heard))
    }

    /// Closes the input. Returns the texts of all messages and of all acknowledgements.
    async fn end(mut self) -> Result<(Vec<String>, Vec<String>)> {
        self.input = None;
        while let Some(line) =
            timeout(DEFAULT_TIMEOUT, self.output.next_line()).await.context("the talk does not end")??
        {
            self.heard.push(serde_json::from_str(&line)?);
        }
        let status = self.child.wait().await?;
        ensure!(status.success(), "the talk ended with {status}: {:?}", self.heard);
        let texts = |kind: &str| {
            let events = self.heard.iter().filter(|event| event["event"] == kind);
            events.filter_map(|event| event["text"].as_str().map(str::to_owned)).collect()
        };
        Ok((texts("message"), texts("sent")))
    }
}

/// The texts of the messages in an answer.
fn texts(answer: &Value) -> Result<Vec<&str>> {
    let messages = answer["messages"].as_array().context("no messages")?;
    messages.iter().map(|message| message["text"].as_str().context("no text")).collect()
}

#[test]
fn account_is_registered_once_and_requires_its_password() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("chat")).await?;
        let alice = User::new(s, &cluster, "alice");
        ensure!(alice.json(&["register", "alice"]).await?["account"] == "alice", "registered as another");
        alice.refused(&["register", "alice"], &["taken"]).await?;
        alice.refused(&["register", "Alice"], &["taken"]).await?;
        let mallory = User { password: "a guess".into(), ..User::new(s, &cluster, "mallory") };
        mallory.refused(&["login", "alice"], &["password"]).await?;
        mallory.refused(&["login", "nobody"], &["password"]).await?;
        mallory.refused(&["read"], &["chat login"]).await?;
        alice.refused(&["send", "alice", "hi"], &["chat login"]).await?;
        let login = alice.json(&["login", "alice"]).await?;
        ensure!((&login["account"], &login["unread"]) == (&"alice".into(), &0.into()), "{login}");
        ensure!(alice.json(&["whoami"]).await?["account"] == "alice", "logged in as another");
        ensure!(alice.json(&["logout"]).await?["account"] == "alice", "logged out another");
        alice.refused(&["whoami"], &["chat login"]).await?;
        alice.json(&["login", "alice"]).await?;
        alice.run(&["send"]).await?.exits(2)?;
        alice.refused(&["register", "two words"], &["name"]).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
fn accounts_are_listed_by_wildcard() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("chat")).await?;
        for name in ["alice", "bob", "bert", "b"] {
            User::new(s, &cluster, name).json(&["register", name]).await?;
        }
        let anybody = User::new(s, &cluster, "bert");
        anybody.refused(&["list"], &["chat login"]).await?;
        anybody.json(&["login", "bert"]).await?;
        let cases = [
            (None, vec!["alice", "b", "bert", "bob"]),
            (Some("*"), vec!["alice", "b", "bert", "bob"]),
            (Some("b*"), vec!["b", "bert", "bob"]),
            (Some("b??"), vec!["bob"]),
            (Some("*e*"), vec!["alice", "bert"]),
            (Some("x*"), vec![]),
        ];
        for (pattern, expected) in cases {
            let args: Vec<&str> = ["list"].into_iter().chain(pattern).collect();
            let listed = anybody.json(&args).await?;
            ensure!(listed["accounts"] == Value::from(expected), "{pattern:?}: {listed}");
        }
        // Without TLS, whoever can read the nodes' secret is an operator of the cluster.
        anybody.refused(&["settings", "max_accounts=2"], &["4 are used"]).await?;
        let settings = anybody.json(&["settings", "operators=alice,bob"]).await?;
        ensure!(settings["operators"]["value"] == "alice,bob", "{settings}");
        ensure!(anybody.json(&["settings"]).await? == settings, "not as it was set");
        let table = anybody.run(&["list", "b*"]).await?.exits(0)?;
        ensure!(table.stdout == "b\nbert\nbob\n", "{:?}", table.stdout);
        Ok(())
    });
}

#[test]
fn messages_are_sent_read_listed_and_deleted() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("chat")).await?;
        let (alice, bob) = (User::new(s, &cluster, "alice"), User::new(s, &cluster, "bob"));
        alice.enter().await?;
        bob.enter().await?;
        alice.refused(&["send", "nobody", "hi"], &["no account", "list"]).await?;
        let mut ids = Vec::new();
        for text in ["one", "two", "three", "four, with \"quotes\" and ünïcode"] {
            let sent = alice.json(&["send", "bob", text]).await?;
            ids.push(sent["message_id"].as_u64().context("no message_id")?);
        }
        ensure!(ids.is_sorted(), "{ids:?}");
        ensure!(bob.json(&["whoami"]).await?["unread"] == 4, "not 4 unread");
        let read = bob.json(&["read", "3"]).await?;
        ensure!(texts(&read)? == ["one", "two", "three"] && read["unread"] == 1, "{read}");
        ensure!(read["messages"][0]["from"] == "alice", "{read}");
        let unread = bob.json(&["messages", "--unread"]).await?;
        ensure!(texts(&unread)? == ["four, with \"quotes\" and ünïcode"], "{unread}");
        let read = bob.json(&["read"]).await?;
        ensure!(texts(&read)?.len() == 1 && read["unread"] == 0, "{read}");
        ensure!(texts(&bob.json(&["read"]).await?)?.is_empty(), "read twice");
        ensure!(texts(&bob.json(&["messages"]).await?)?.len() == 4, "reading deletes nothing");
        let gone = [ids[0].to_string(), ids[2].to_string(), "999999".to_owned()];
        let deleted = bob.json(&["delete-messages", &gone[0], &gone[1], &gone[2]]).await?;
        ensure!(deleted["deleted"] == 2, "{deleted}");
        let left = bob.json(&["messages"]).await?;
        ensure!(texts(&left)? == ["two", "four, with \"quotes\" and ünïcode"], "{left}");
        ensure!(texts(&alice.json(&["messages"]).await?)?.is_empty(), "the sender has a copy");
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
fn deleting_an_account_removes_its_mailbox_but_not_sent_messages() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("chat")).await?;
        let (alice, bob) = (User::new(s, &cluster, "alice"), User::new(s, &cluster, "bob"));
        alice.enter().await?;
        bob.enter().await?;
        alice.json(&["send", "bob", "from alice"]).await?;
        bob.json(&["send", "alice", "unread for ever"]).await?;
        alice.run(&["delete-account"]).await?.exits(2)?.complains_of(&["--yes"])?;
        let deleted = alice.json(&["delete-account", "--yes"]).await?;
        ensure!((&deleted["messages"], &deleted["unread"]) == (&1.into(), &1.into()), "{deleted}");
        ensure!(bob.json(&["list"]).await?["accounts"] == Value::from(vec!["bob"]), "alice is listed");
        bob.refused(&["send", "alice", "hello?"], &["no account"]).await?;
        alice.refused(&["login", "alice"], &["password"]).await?;
        let read = bob.json(&["read"]).await?;
        ensure!(texts(&read)? == ["from alice"] && read["messages"][0]["from_deleted"] == true, "{read}");
        // The name is free again, and its new owner doesn't get the old owner's messages.
        alice.enter().await?;
        ensure!(texts(&alice.json(&["messages"]).await?)?.is_empty(), "the old mailbox is back");
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn logins_and_messages_survive_killing_the_primary_and_all_nodes() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("chat")).await?;
        let (alice, bob) = (User::new(s, &cluster, "alice"), User::new(s, &cluster, "bob"));
        alice.enter().await?;
        bob.enter().await?;
        alice.json(&["send", "bob", "before"]).await?;
        let primary = cluster.wait_primary().await?;
        cluster.kill(&[primary])?;
        alice.json(&["send", "bob", "while the primary is dead"]).await?;
        cluster.restart(primary).await?;
        cluster.kill(&[0, 1, 2])?;
        cluster.start_all().await?;
        alice.json(&["send", "bob", "after all were dead"]).await?;
        let read = bob.json(&["read"]).await?;
        ensure!(texts(&read)? == ["before", "while the primary is dead", "after all were dead"], "{read}");
        cluster.wait_all_serve().await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
fn listener_shows_each_message_once_when_its_node_is_killed() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("chat")).await?;
        let (alice, bob) = (User::new(s, &cluster, "alice"), User::new(s, &cluster, "bob"));
        alice.enter().await?;
        bob.enter().await?;
        let listening = async { bob.run(&["-o", "json", "listen", "--count", "20"]).await?.exits(0) };
        let sending = async {
            for number in 0..20 {
                if number % 7 == 3 {
                    cluster.kill(&[number % 3])?;
                }
                alice.json(&["send", "bob", &format!("message {number}")]).await?;
                if number % 7 == 3 {
                    cluster.restart(number % 3).await?;
                }
            }
            anyhow::Ok(())
        };
        let (heard, ()) = tokio::try_join!(listening, sending)?;
        let lines: Vec<Value> = heard.stdout.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        let heard: Vec<&str> = lines.iter().filter_map(|line| line["text"].as_str()).collect();
        let sent: Vec<String> = (0..20).map(|number| format!("message {number}")).collect();
        ensure!(heard == sent, "{heard:?}");
        cluster.verify().await?;
        Ok(())
    });
}

/// Refused requests use a sequence number too. When that wasn't saved, the same command got the old refusal for ever.
#[test]
#[ignore = "a further case: make test-all"]
fn refused_command_succeeds_after_its_cause_is_removed() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("chat")).await?;
        let (alice, bob) = (User::new(s, &cluster, "alice"), User::new(s, &cluster, "bob"));
        alice.enter().await?;
        for _ in 0..2 {
            alice.refused(&["send", "bob", "hello"], &["no account of this name"]).await?;
        }
        bob.enter().await?;
        alice.json(&["send", "bob", "hello"]).await?;
        ensure!(texts(&bob.json(&["read"]).await?)? == ["hello"], "not once");
        Ok(())
    });
}

#[test]
#[ignore = "takes long: make test-all"]
fn conversation_survives_killed_nodes_without_lost_or_repeated_messages() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("chat")).await?;
        let primary = cluster.wait_primary().await?;
        let others = cluster.others(primary);
        let (alice, bob) = (User::new(s, &cluster, "alice"), User::new(s, &cluster, "bob"));
        alice.enter().await?;
        bob.enter().await?;
        let mut to_bob = alice.talk_at(&cluster[primary].name).await?;
        let mut to_alice = bob.talk_at(&cluster[others[0]].name).await?;
        to_bob.say("/to bob").await?;
        to_alice.say("/to alice").await?;
        for number in 0..5 {
            to_bob.say(&format!("a{number}")).await?;
            to_alice.event("message", |message| message["text"] == format!("a{number}")).await?;
            to_alice.say(&format!("b{number}")).await?;
            to_bob.event("message", |message| message["text"] == format!("b{number}")).await?;
        }
        // Kills the primary, which is Alice's node, in the middle of a line.
        to_bob.write("a").await?;
        cluster.kill(&[primary])?;
        to_bob.write("5\n").await?;
        for number in 5..10 {
            to_alice.say(&format!("b{number}")).await?;
            if number > 5 {
                to_bob.say(&format!("a{number}")).await?;
            }
        }
        to_bob.event("sent", |sent| sent["text"] == "a9").await?;
        to_bob.event("message", |message| message["text"] == "b9").await?;
        to_alice.event("message", |message| message["text"] == "a9").await?;
        to_bob.event("connection", |_| true).await?;
        cluster.restart(primary).await?;
        // Kills all nodes. Messages written meanwhile arrive after the restart.
        cluster.kill(&[0, 1, 2])?;
        to_bob.say("a10").await?;
        to_alice.say("b10").await?;
        to_bob.event("connection", |told| told["state"] == "lost").await?;
        cluster.start_all().await?;
        to_bob.event("message", |message| message["text"] == "b10").await?;
        to_alice.event("message", |message| message["text"] == "a10").await?;
        let said = |from: &str| (0..=10).map(|number| format!("{from}{number}")).collect::<Vec<_>>();
        let (heard, sent) = to_bob.end().await?;
        ensure!((&heard, &sent) == (&said("b"), &said("a")), "alice heard {heard:?} and sent {sent:?}");
        let (heard, sent) = to_alice.end().await?;
        ensure!((&heard, &sent) == (&said("a"), &said("b")), "bob heard {heard:?} and sent {sent:?}");
        cluster.wait_all_serve().await?;
        for user in [alice, bob] {
            ensure!(user.json(&["whoami"]).await?["unread"] == 0, "what was shown is not marked read");
            let kept = user.json(&["messages"]).await?;
            ensure!(texts(&kept)?.len() == 11, "not each once: {kept}");
        }
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "takes long: make test-all"]
fn files_arrive_once_and_unchanged_when_the_primary_is_killed() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("chat")).await?;
        let (alice, bob) = (User::new(s, &cluster, "alice"), User::new(s, &cluster, "bob"));
        alice.enter().await?;
        bob.enter().await?;
        let content: Vec<u8> = (0..4 << 20).map(|at: u32| (at / 1_000) as u8).collect();
        let path = s.dir().join("my cat.png");
        fs::write(&path, &content)?;
        let (mut talk, _) = alice.talk().await?;
        talk.say("/group team bob").await?;
        talk.event("conversation", |_| true).await?;
        for (to, text) in [("bob", "one"), ("team", "two"), ("bob", "three")] {
            let primary = cluster.wait_primary().await?;
            talk.say(&format!("/to {to}")).await?;
            talk.say(&format!("/file \"{}\" {text}", path.display())).await?;
            cluster.kill(&[primary])?;
            let sent = talk.event("sent", |sent| sent["text"] == text).await?;
            ensure!(sent["file"]["bytes"] == content.len(), "{sent}");
            cluster.restart(primary).await?;
        }
        let (_, sent) = talk.end().await?;
        ensure!(sent == ["one", "two", "three"], "{sent:?}");
        let received = s.dir().join("received");
        fs::create_dir(&received)?;
        for (from, expected) in
            [("alice", vec!["one", "three"]), ("team", vec!["created the group, and added bob", "two"])]
        {
            let history = bob.json(&["history", from]).await?;
            ensure!(texts(&history)? == expected, "not each once: {history}");
            let messages = history["messages"].as_array().context("no messages")?;
            for message in messages.iter().filter(|message| !message["file"].is_null()) {
                let described = json!({
                    "name": "my cat.png", "media_type": "image/png", "bytes": content.len(),
                });
                ensure!(message["file"] == described, "{message}");
                let saved = bob.json(&["save", &message["id"].to_string(), &received.display().to_string()]).await?;
                let saved = fs::read(saved["path"].as_str().context("no path")?)?;
                ensure!(saved == content, "the file of {message} has changed");
            }
        }
        ensure!(fs::read_dir(&received)?.count() == 3, "a file was replaced");
        let folder = s.dir().join("exported");
        let exported = bob.json(&["export", "team", &folder.display().to_string()]).await?;
        ensure!((&exported["messages"], &exported["files"]) == (&2.into(), &1.into()), "{exported}");
        ensure!(fs::read(folder.join("files/my cat.png"))? == content, "an exported file has changed");
        let text = fs::read_to_string(folder.join("messages.txt"))?;
        ensure!(text.contains(" alice created the group") && text.ends_with(" two\n"), "{text}");
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "takes long: make test-all"]
fn typing_and_presence_notices_reach_users_at_other_nodes() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("chat")).await?;
        let (alice, bob) = (User::new(s, &cluster, "alice"), User::new(s, &cluster, "bob"));
        alice.enter().await?;
        bob.enter().await?;
        let mut to_bob = alice.talk_at("n1").await?;
        let mut to_alice = bob.talk_at("n2").await?;
        to_bob.say("/to bob").await?;
        let here = |name: &'static str| move |told: &Value| told["account"] == name && told["presence"] == "here";
        to_alice.event("presence", here("alice")).await?;
        to_bob.event("presence", here("bob")).await?;
        to_bob.say("/typing").await?;
        to_alice.event("typing", |typing| typing["from"] == "alice").await?;
        to_bob.end().await?;
        to_alice.event("presence", |told| told["account"] == "alice" && told["presence"] == "gone").await?;
        to_alice.end().await?;
        ensure!(texts(&bob.json(&["messages"]).await?)?.is_empty(), "a notice is no message");
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn vote_asks_every_replica_and_reports_a_silent_one() {
    scenario(async |s| {
        let mut cluster = s.cluster(3, &module("chat")).await?;
        let alice = User::new(s, &cluster, "alice");
        alice.enter().await?;
        let sent = alice.json(&["--vote", "send", "alice", "hi"]).await?;
        ensure!((&sent["vote"], &sent["message_id"]) == (&"AGREED 3/3".into(), &1.into()), "{sent}");
        let table = alice.run(&["--vote", "whoami"]).await?.exits(0)?;
        ensure!((&*table.stdout, &*table.stderr) == ("alice; 1 unread\n", "AGREED 3/3\n"), "{table:?}");
        let primary = cluster.wait_primary().await?;
        let follower = cluster.others(primary)[0];
        cluster.kill(&[follower])?;
        let table = alice.run(&["--vote", "whoami"]).await?.exits(0)?;
        let silent = format!("{}: no answer", cluster[follower].client_address);
        ensure!(table.stderr.starts_with("MAJORITY 2/3\n"), "{table:?}");
        ensure!(table.stderr.contains(&silent) || table.stderr.contains("no answer"), "{table:?}");
        cluster.restart(follower).await?;
        ensure!(texts(&alice.json(&["messages"]).await?)? == ["hi"], "three requests of one number: once");
        cluster.verify().await?;
        Ok(())
    });
}
