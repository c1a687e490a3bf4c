//! Golden stories of majority mode: the real strategy on simulated nodes, led by the commands in a file.
//!
//! Each file in `stories` has comments, commands after `>`, and below each command what it has changed at each node.
//! A run fails if it finds other changes; `UPDATE_GOLDEN=1` writes them into the file instead. Time passes only in
//! `wait` and `await`. Stories look between the events, and leave only one node that can win, so that they are the same
//! with every seed. Positions are written `index@term`, and times are milliseconds.
//!
//! | command | effect |
//! |---|---|
//! | `round-trip MS [NODE]`, `bandwidth KB_PER_S [NODE]`, `flush MS [NODE]` | sets the speed of all hosts, or of one |
//! | `write NODE NAME [BYTES]`, `fill NODE COUNT`, `read NODE` | a client's call, or many writes |
//! | `trickle NODE COUNT` | writes of 20 entries that follow each other after 5 ms |
//! | `hide-positions` | ends the reports of what nodes store and apply, which depend on the seed during `trickle` |
//! | `transfer NODE SUCCESSOR`, `remove NODE MEMBER` | an operator's call |
//! | `hand-over NODE SUCCESSOR` | the strategy's part of a transfer, without the steward's checks |
//! | `kill NODE`, `wipe NODE`, `restart NODE`, `cut FROM TO MS`, `hang NODE MS` | a fault, or its end |
//! | `forget FROM TO` | the open connections lose all further bytes in this direction, in silence |
//! | `wait MS` | lets this time pass |
//! | `await MS TEXT` | lets time pass until a change begins with the text, which must take at most this long |

use std::{
    env, fs,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures::FutureExt as _;
use replicator_replication::{
    ChangeError, Member, ProposalOutcome, ReplicaRole, Strategy,
    steward::{Change, ChangeResult},
};
use replicator_storage::Log as _;

use crate::{
    clients,
    cluster::Cluster,
    events::{fail, succeed, tell},
    history, links, machine, network,
    node::{Mode, Settings, name},
    operators::ask,
    system::lock,
    ways,
};

/// Each story begins with a new cluster of this many voters in one room, which n1 leads.
const HOSTS: usize = 3;
/// How often `await` looks for its change.
const STEP_MS: u64 = 5;

struct Story {
    cluster: Cluster,
    /// The facts about the nodes after the last command.
    facts: Vec<String>,
    shows_positions: bool,
    /// The answers to calls since the last command.
    answers: Arc<Mutex<Vec<String>>>,
}

/// Plays a story, and ends the process: with 1 if the story differs from its file.
pub(crate) fn play(title: &str) -> ! {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("stories").join(title).with_extension("txt");
    let expected = fs::read_to_string(&path).unwrap_or_else(|error| fail(&format!("{}: {error}", path.display())));
    let (mut story, mut found, updates) = (Story::begin(), String::new(), env::var_os("UPDATE_GOLDEN").is_some());
    let mut lines = expected.lines().zip(1..).peekable();
    while let Some((line, number)) = lines.next() {
        let mut recorded = Vec::new();
        while let Some((change, _)) = lines.next_if(|(line, _)| line.starts_with(' ')) {
            recorded.push(change.trim());
        }
        let changes = line.strip_prefix("> ").map(|command| story.run(command)).unwrap_or_default();
        if changes != recorded && !updates {
            fail(&format!("line {number} of the story {title} leads to {changes:?} instead of {recorded:?}"));
        }
        found += &format!("{line}\n");
        found.extend(changes.iter().map(|change| format!("  {change}\n")));
    }
    if updates && let Err(error) = fs::write(&path, found) {
        fail(&format!("{}: {error}", path.display()));
    }
    succeed(&format!("the story {title} is as recorded"))
}

impl Story {
    fn begin() -> Self {
        clients::set_count(0);
        machine::forbid_images();
        let cluster = Cluster::found(Settings { mode: Mode::Majority, replicas: HOSTS, witnesses: 0, least_chain: 1 });
        let mut story = Self { cluster, facts: Vec::new(), shows_positions: true, answers: Arc::default() };
        story.run("wait 1500");
        story
    }

    /// Runs a command, and returns what it has changed.
    fn run(&mut self, command: &str) -> Vec<String> {
        tell(format!("> {command}"));
        let only = |rest: &[&str]| rest.first().copied().map(host);
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["round-trip", ms, ref at @ ..] => links::set_round_trip(only(at), HOSTS, number(ms)),
            ["bandwidth", kb_per_s, ref at @ ..] => links::set_bandwidth(only(at), HOSTS, number(kb_per_s)),
            ["flush", ms, ref at @ ..] => {
                let hosts = &self.cluster.hosts[only(at).map_or(0..HOSTS, |at| at..at + 1)];
                hosts.iter().for_each(|host| host.disk.speed.set_flush_ms(number(ms), number(ms)));
            }
            ["kill", at] => self.cluster.crash(host(at), Duration::from_hours(1), false),
            ["hide-positions"] => self.shows_positions = false,
            ["wipe", at] => self.cluster.wipe(host(at)),
            ["restart", at] => self.cluster.crash(host(at), Duration::ZERO, false),
            ["cut", from, to, ms] => ways::cut(host(from), host(to), Duration::from_millis(number(ms))),
            ["hang", at, ms] => self.cluster.hosts[host(at)].disk.speed.fill_for(Duration::from_millis(number(ms))),
            ["forget", from, to] => network::forget_connections(host(from), host(to)),
            ["wait", ms] => self.cluster.run_for(Duration::from_millis(number(ms))),
            ["await", ms, ref text @ ..] => self.await_change(number(ms), &text.join(" ")),
            [call, at, ref arguments @ ..] => self.call(call, host(at), arguments),
            _ => fail(&format!("`{command}` is no command")),
        }
        let changes = self.changes();
        changes.iter().for_each(tell);
        self.facts = self.list_facts();
        lock(&self.answers).clear();
        changes
    }

    /// Starts a call at a node. The answer appears among the changes of a later command.
    fn call(&mut self, call: &str, at: usize, arguments: &[&str]) {
        let (Some(strategy), Some(program)) = (self.cluster.strategy(at), &self.cluster.hosts[at].program) else {
            fail(&format!("{} doesn't run", name(at)));
        };
        let disk_of = |node| self.cluster.hosts[host(node)].disk.id;
        let answer = match (call, arguments) {
            ("write", [_, bytes @ ..]) => {
                let padding = bytes.first().copied().map_or(0, number) as usize;
                async move { describe_write(clients::write(history::ask(at), &*strategy, padding).await) }.boxed()
            }
            ("fill", [count]) => {
                let entries = vec![Bytes::from_static(b"x"); number(count) as usize];
                async move { describe_write(strategy.propose(entries).await.await) }.boxed()
            }
            ("trickle", [count]) => trickle(strategy, number(count)).map(describe_write).boxed(),
            ("read", []) => {
                let machine = program.node.machine.clone();
                let read = async move { clients::read(history::ask(at), &*strategy, &machine).await };
                read.map(|is_answered| if is_answered { "succeeds" } else { "is refused" }.to_owned()).boxed()
            }
            ("transfer", &[to]) => ask(strategy, Change::Transfer(disk_of(to))).map(describe_answer).boxed(),
            ("remove", &[member]) => ask(strategy, Change::Remove(disk_of(member))).map(describe_answer).boxed(),
            ("hand-over", &[to]) => {
                let disk = disk_of(to);
                async move { describe_change(strategy.transfer(disk).await) }.boxed()
            }
            _ => fail(&format!("`{call}` with {arguments:?} is no command")),
        };
        let subject = arguments.first().map_or_else(|| call.to_owned(), |first| format!("{call} {first}"));
        let answers = self.answers.clone();
        self.cluster
            .spawn(at, answer.map(move |answer| lock(&answers).push(format!("{}: {subject} {answer}", name(at)))));
    }

    fn await_change(&mut self, limit_ms: u64, text: &str) {
        for _ in 0..limit_ms / STEP_MS {
            self.cluster.run_for(Duration::from_millis(STEP_MS));
            if self.changes().iter().any(|change| change.starts_with(text)) {
                return self.cluster.run_for(Duration::from_millis(STEP_MS)); // Fast disks finish what they have begun.
            }
        }
        fail(&format!("`{text}` hasn't happened within {limit_ms} ms, only {:?}", self.changes()));
    }

    /// Returns the facts that are new since the last command, and then the answers.
    fn changes(&self) -> Vec<String> {
        let mut answers = lock(&self.answers).clone();
        answers.sort();
        self.list_facts().into_iter().filter(|fact| !self.facts.contains(fact)).chain(answers).collect()
    }

    fn list_facts(&self) -> Vec<String> {
        let mut facts = Vec::new();
        for (at, host) in self.cluster.hosts.iter().enumerate() {
            let (Some(strategy), Some(program)) = (self.cluster.strategy(at), &host.program) else { continue };
            let stored = host.disk.log.ends().durable.map(|position| format!("stores {position}"));
            let applied = program.node.machine.applied().borrow().map(|position| format!("applies {position}"));
            let own = [describe_role(&*strategy)]
                .into_iter()
                .chain(stored.into_iter().chain(applied).filter(|_| self.shows_positions));
            facts.extend(own.map(|fact| format!("{}: {fact}", name(at))));
        }
        facts
    }
}

async fn trickle(strategy: Arc<dyn Strategy>, count: u64) -> ProposalOutcome {
    for _ in 0..count {
        match strategy.propose(vec![Bytes::from_static(b"x"); 20]).await.await {
            ProposalOutcome::Applied => tokio::time::sleep(Duration::from_millis(5)).await,
            outcome => return outcome,
        }
    }
    ProposalOutcome::Applied
}

fn describe_role(strategy: &dyn Strategy) -> String {
    let view = strategy.view().borrow().clone();
    let term = view.epoch;
    match (view.role, view.primary()) {
        (ReplicaRole::Primary, _) => {
            let describe = |member: &Member| format!("{}{}", member.node, if member.voter { "" } else { "(learner)" });
            format!("leads {} in term {term}", view.members.iter().map(describe).collect::<Vec<_>>().join(" "))
        }
        (ReplicaRole::Candidate, _) => format!("is a candidate in term {term}"),
        (ReplicaRole::Learner, _) => format!("learns in term {term}"),
        (_, Some(primary)) => format!("follows {} in term {term}", primary.node),
        (_, None) => format!("knows no leader in term {term}"),
    }
}

fn describe_write(outcome: ProposalOutcome) -> String {
    let text = match outcome {
        ProposalOutcome::Applied => "succeeds",
        ProposalOutcome::Unknown => "has an unknown outcome",
        _ => "is refused",
    };
    text.to_owned()
}

fn describe_answer(answer: ChangeResult) -> String {
    match answer {
        ChangeResult::Done => "is done".to_owned(),
        ChangeResult::Refused(why) => format!("is refused: {why}"),
        other => format!("has no result: {other:?}"),
    }
}

fn describe_change(result: Result<(), ChangeError>) -> String {
    result.map_or_else(|error| format!("is refused: {error}"), |()| "is accepted".to_owned())
}

fn host(node: &str) -> usize {
    (0..HOSTS).find(|at| name(*at) == node).unwrap_or_else(|| fail(&format!("`{node}` is no node")))
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or_else(|_| fail(&format!("`{text}` is no number")))
}
