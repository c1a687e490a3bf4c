//! A tiny model of a cluster, with the driver of each node's steward.
//!
//! One log stands for the Raft group's and the application's. Clients append an entry per tick, which is committed when a
//! majority has stored it. All nodes see the same members and chain. Nothing fails over unless the story says so.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use replicator_steward::*;
use replicator_types::{DiskId, Epoch, LogIndex};

const TICK: Duration = Duration::from_millis(100);

pub(crate) const STATES: [&str; 11] = [
    "mute",      // Answers heartbeats and stores entries, but sends no report yet.
    "dead",      // Answers nothing.
    "hung",      // Answers heartbeats, but stores nothing, not even a new term.
    "full",      // Has too little room for a primary.
    "slow",      // Each flush takes 1.5 s.
    "crawling",  // Each flush takes 6 s.
    "far",       // Its round trips take 200 ms.
    "lagging",   // Stores a fifth of what clients write.
    "busy",      // Applies a fifth of what clients write.
    "unsound",   // Its state machine doesn't run.
    "reluctant", // Loses the election after a transfer.
];

/// Returns the disk that stories call `label`. The first digit names the node.
pub(crate) fn disk(label: &str) -> DiskId {
    DiskId(u64::from_str_radix(&label[1..], 16).expect("a label like n3 or n3b"))
}

fn label(disk: DiskId) -> String {
    format!("n{:x}", disk.0)
}

fn labels<'a>(disks: impl IntoIterator<Item = &'a DiskId>) -> String {
    disks.into_iter().copied().map(label).collect::<Vec<_>>().join(" ")
}

fn new_member(disk: DiskId, voter: bool, placement: Placement) -> Member {
    let (node, client_address, peer_address) = (label(disk)[..2].into(), label(disk) + ":1", label(disk) + ":2");
    Member { node, disk, client_address, peer_address, voter, witness: false, placement }
}

#[derive(Default)]
struct Node {
    steward: Steward,
    /// What the node has observed of itself.
    report: Report,
    /// The last index on the node's disk, committed or not.
    stored: LogIndex,
    standing: Standing,
    /// The change that is running, and the index that must be committed before it ends.
    running: Option<(Effect, LogIndex)>,
    /// The request that the node repeats, and its last answer without digits.
    joining: Option<(Join, String)>,
}

#[derive(Default)]
pub(crate) struct Group {
    pub(crate) members: BTreeMap<DiskId, Member>,
    pub(crate) states: BTreeSet<(DiskId, &'static str)>,
    pub(crate) cuts: BTreeSet<(DiskId, DiskId)>,
    pub(crate) joint: Option<BTreeSet<DiskId>>,
    pub(crate) output: String,
    nodes: BTreeMap<DiskId, Node>,
    chain: Option<Vec<DiskId>>,
    leader: DiskId,
    term: u64,
    chain_epoch: u64,
    ticks: u32,
    last: LogIndex,
    committed: LogIndex,
    /// The requests with their descriptions, by number.
    requests: Vec<(String, Change)>,
}

impl Group {
    pub(crate) fn new(size: u64, is_chain: bool) -> Self {
        let disks = || (1..=size).map(DiskId);
        Self {
            members: disks().map(|disk| (disk, new_member(disk, true, Placement::Ordinary))).collect(),
            nodes: disks().map(|disk| (disk, Node { steward: Steward::new(disk), ..Node::default() })).collect(),
            chain: is_chain.then(|| disks().collect()),
            leader: DiskId(1),
            ..Self::default()
        }
    }

    pub(crate) fn join(&mut self, disk: DiskId, placement: Placement) {
        let joining = Some((Join::inviting(&new_member(disk, false, placement), self.chain.is_some()), String::new()));
        self.nodes.insert(disk, Node { steward: Steward::new(disk), joining, ..Node::default() });
    }

    pub(crate) fn elect(&mut self, disk: DiskId) {
        (self.leader, self.term) = (disk, self.term + 1);
        self.node(disk).report.leader = Some(Tenure { epoch: Epoch(self.term), disk });
    }

    /// Ends the operation that runs at `at` with `result`, without carrying the operation out.
    pub(crate) fn fail(&mut self, at: DiskId, result: ChangeResult) {
        self.node(at).running.take().expect("an operation is running");
        self.step(at, Some(Event::Ended(result)));
    }

    pub(crate) fn link(&mut self, chain: Vec<DiskId>) {
        (self.chain, self.chain_epoch) = (Some(chain), self.chain_epoch + 1);
    }

    pub(crate) fn show(&mut self) {
        let (voters, learners): (Vec<_>, Vec<_>) = self.members.keys().partition(|disk| self.members[disk].voter);
        let learners = if learners.is_empty() { String::new() } else { format!("; learners {}", labels(&learners)) };
        let chain = self.chain.as_ref().map_or_else(String::new, |chain| format!("; chain {}", labels(chain)));
        self.output += &format!("  leader {}; voters {}{learners}{chain}\n", label(self.leader), labels(&voters));
    }

    pub(crate) fn ask(&mut self, at: DiskId, what: String, change: Change) {
        self.requests.push((what, change.clone()));
        self.step(at, Some(Event::Asked(self.requests.len() as u64 - 1, change)));
    }

    pub(crate) fn wait(&mut self, duration: Duration) {
        for _ in 0..duration.as_millis() / TICK.as_millis() {
            self.ticks += 1;
            self.replicate();
            let running: Vec<_> = self.nodes.keys().copied().filter(|disk| !self.is(*disk, "dead")).collect();
            running.iter().for_each(|disk| self.step(*disk, None));
            running.iter().for_each(|disk| self.drive(*disk));
        }
    }

    fn is(&self, disk: DiskId, state: &'static str) -> bool {
        self.states.contains(&(disk, state))
    }

    fn reaches(&self, from: DiskId, to: DiskId) -> bool {
        !self.is(from, "dead") && !self.is(to, "dead") && !self.cuts.contains(&(from, to))
    }

    fn replicate(&mut self) {
        self.last = self.last.next();
        let leader = Some(Tenure { epoch: Epoch(self.term), disk: self.leader });
        for disk in self.members.keys().copied().collect::<Vec<_>>() {
            let [hung, full, slow, lagging, busy, unsound] =
                ["hung", "full", "slow", "lagging", "busy", "unsound"].map(|state| self.is(disk, state));
            let flush_ticks = if self.is(disk, "crawling") { 60 } else { 15 * u64::from(slow) };
            let is_fed = self.reaches(disk, self.leader) && !hung;
            let pace = |is_limited| if is_limited { u64::from(self.ticks.is_multiple_of(5)) } else { 1_000 };
            let reached = self.members.keys().filter(|other| **other != disk && self.reaches(disk, **other));
            let millis = |other| if self.is(disk, "far") || self.is(other, "far") { 200 } else { 1 };
            let round_trips = reached.map(|other| (*other, Duration::from_millis(millis(*other)))).collect();
            let Node { report, stored, .. } = self.nodes.get_mut(&disk).expect("each member has a node");
            if is_fed {
                let flushed = self.last.0.saturating_sub(flush_ticks);
                stored.0 = flushed.clamp(stored.0, stored.0 + pace(lagging));
                (report.leader, report.committed) = (leader, self.committed);
            }
            (report.stored, report.round_trips) = (report.committed.min(*stored), round_trips);
            let it = &mut report.condition;
            it.applied.0 = report.stored.0.min(it.applied.0 + if unsound { 0 } else { pace(busy) });
            // A flush that has hung is the last completed one for a moment.
            let usual = Duration::from_millis((100 * flush_ticks).max(1));
            it.completed_flush = if hung { usual } else { usual.max(it.flush) };
            it.flush = if hung { it.flush + TICK } else { usual };
            (it.is_sound, it.has_room, it.has_started) = (!unsound, !full, true);
        }
        let voters = self.members.values().filter(|member| member.voter);
        let mut stored: Vec<_> = voters.map(|voter| self.nodes[&voter.disk].stored).collect();
        stored.sort_unstable();
        self.committed = self.committed.max(stored[(stored.len() - 1) / 2]);
    }

    /// Does what a driver does between two looks at the situation.
    fn drive(&mut self, at: DiskId) {
        let (committed, is_due) = (self.committed, self.ticks % 10 == 1);
        if let Some((effect, _)) = self.node(at).running.take_if(|(_, index)| *index <= committed) {
            let answer = self.carry_out(at, effect);
            self.step(at, Some(Event::Ended(answer)));
        }
        if is_due || self.nodes[&at].steward.is_busy() {
            for other in self.members.keys().copied().filter(|other| *other != at).collect::<Vec<_>>() {
                let peer = match self.reaches(at, other) {
                    true if self.is(other, "mute") => Peer::Silent,
                    true => Peer::Reported(self.nodes[&other].steward.report().clone()),
                    false => Peer::Silent,
                };
                self.step(at, Some(Event::Reported(other, peer)));
            }
        }
        if let Some((join, _)) = self.nodes[&at].joining.clone().filter(|_| is_due) {
            self.ask(self.leader, format!("join {}", label(at)), Change::Join(join));
        }
    }

    fn carry_out(&mut self, at: DiskId, effect: Effect) -> ChangeResult {
        let chain_without = |disk| self.chain.iter().flatten().copied().filter(|it| *it != disk).collect::<Vec<_>>();
        match effect {
            Effect::ChangeMembers(MemberChange { set, voters, removed }) => {
                self.members.retain(|disk, it| !removed.contains(disk) && (!it.voter || voters.contains(disk)));
                self.members.extend(set.map(|member| (member.disk, member)));
                self.members.values_mut().for_each(|member| member.voter = voters.contains(&member.disk));
                self.joint = None;
                if !voters.contains(&self.leader) {
                    self.elect(*voters.first().expect("a voter is left"));
                }
            }
            Effect::Transfer(to) if self.chain.is_some() => self.link([vec![to], chain_without(to)].concat()),
            Effect::Transfer(to) | Effect::Resign(to) => {
                self.elect(if self.is(to, "reluctant") { self.leader } else { to })
            }
            _ => match chain_without(if let Effect::RemoveFromChain(disk) = effect { disk } else { at }) {
                rest if rest.is_empty() => return ChangeResult::Refused("it has the chain's last copy".into()),
                rest => self.link(rest),
            },
        }
        ChangeResult::Done
    }

    fn node(&mut self, disk: DiskId) -> &mut Node {
        self.nodes.get_mut(&disk).expect("the story has started this node")
    }

    fn observe(&self, at: DiskId) -> Situation {
        let (mut report, disks) = (self.nodes[&at].report.clone(), || self.members.keys().copied());
        let head = self.chain.as_ref().map(|chain| Tenure { epoch: Epoch(self.chain_epoch), disk: chain[0] });
        report.primary = head.or(report.leader);
        let in_contact: BTreeSet<_> = disks().filter(|other| *other != at && self.reaches(at, *other)).collect();
        let leadership = report.leader.filter(|leader| leader.disk == at).map(|_| Leadership {
            last: self.last,
            stored: disks().map(|disk| (disk, self.nodes[&disk].stored)).collect(),
            may_be_alive: in_contact.clone(),
            in_contact,
            membership: self.joint.clone().map_or(MembershipState::Committed, MembershipState::Joint),
        });
        let members = self.members.values().cloned().collect();
        Situation { now: TICK * self.ticks, report, members, chain: self.chain.clone(), leadership }
    }

    /// Shows a steward the situation, and then gives it `event`.
    fn step(&mut self, at: DiskId, event: Option<Event>) {
        for event in [Event::Observed(self.observe(at))].into_iter().chain(event) {
            self.node(at).steward.step(event).into_iter().for_each(|effect| self.on_effect(at, effect));
        }
        let Standing { lag, passed_over } = self.nodes[&at].steward.standing();
        if std::mem::replace(&mut self.node(at).standing.lag, lag) != lag {
            self.print(at, &lag.map_or("is ready again".into(), |lag| format!("isn't ready: {lag:?}")));
        }
        if self.nodes[&at].standing.passed_over != passed_over {
            self.print(
                at,
                &passed_over.as_ref().map_or("isn't passed over".into(), |why| format!("is passed over: {why}")),
            );
            self.node(at).standing.passed_over = passed_over;
        }
    }

    fn on_effect(&mut self, at: DiskId, effect: Effect) {
        let text = match &effect {
            Effect::Answer(number, answer) => return self.on_answer(at, *number, answer),
            // The next entry of the clients serves as the canary.
            Effect::AppendCanary => return self.print(at, "appends a canary"),
            Effect::Record { cause, what } => return self.print(at, &format!("records \"{what}\", caused by {cause}")),
            Effect::Unfit(_) if at != self.leader => return,
            Effect::Unfit(disks) => return self.print(at, &format!("tells failover to avoid [{}]", labels(disks))),
            Effect::ChangeMembers(MemberChange { set, voters, removed }) => {
                let set = set.iter().map(|member| format!(", sets {}", label(member.disk)));
                let details: String = set.chain(removed.iter().map(|it| format!(", drops {}", label(*it)))).collect();
                format!("changes the members: voters {}{details}", labels(voters))
            }
            Effect::Transfer(to) => format!("transfers the role to {}", label(*to)),
            Effect::Resign(to) => format!("lets {} coordinate", label(*to)),
            Effect::LeaveChain => "leaves the chain".into(),
            Effect::RemoveFromChain(disk) => format!("takes {} out of the chain", label(*disk)),
        };
        self.print(at, &text);
        let running = (effect, self.last.next());
        assert_eq!(self.node(at).running.replace(running), None, "a second change starts");
    }

    fn on_answer(&mut self, at: DiskId, number: u64, answer: &ChangeResult) {
        let (what, change) = self.requests[number as usize].clone();
        let text = match answer {
            ChangeResult::Done => format!("{what} is done"),
            ChangeResult::Waiting(why) => format!("{what} must wait: {why}"),
            ChangeResult::Refused(why) => format!("{what} is refused: {why}"),
            ChangeResult::Unknown(why) => format!("{what} has no known result: {why}"),
            ChangeResult::Elsewhere(other) => format!("{what} is up to {}", label(*other)),
            ChangeResult::Unfinished(why) => format!("{what} is unfinished: {why}"),
        };
        if let Change::Join(join) = &change {
            let (joining, gist) = (&mut self.node(join.disk).joining, text.replace(char::is_numeric, ""));
            if joining.as_mut().is_some_and(|(_, last)| std::mem::replace(last, gist.clone()) == gist) {
                return;
            }
            joining.take_if(|_| *answer == ChangeResult::Done);
        }
        self.print(at, &text);
        match *answer {
            ChangeResult::Elsewhere(other) if !self.is(other, "dead") => self.ask(other, what, change),
            ChangeResult::Unfinished(_) if !matches!(change, Change::Join(_)) => self.ask(at, what, change),
            _ if change == Change::Stop => drop(self.states.insert((at, "dead"))),
            _ => {}
        }
    }

    fn print(&mut self, at: DiskId, text: &str) {
        self.output += &format!("  {}.{}s {}: {text}\n", self.ticks / 10, self.ticks % 10, label(at));
    }
}
