//! Gives one steward random events that keep the driver's contract, with arbitrary reports and requests from peers.
//!
//! It must not panic, answer each request once and in time, run one change at a time, and change the voters only when a
//! majority of the old and of the new ones has stored an entry that is younger than the request.
//! `STEWARD_SEEDS=1000` sets the number of runs, and `STEWARD_SEED=7` runs only this seed.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    time::Duration,
};

use replicator_steward::*;
use replicator_types::{DiskId, Epoch, LogIndex};

const STEPS: usize = 400;
const OWN: DiskId = DiskId(1);
/// The steward's limits add up to almost this when peers report the longest flushes and round trips.
const ANSWER_MAX: Duration = Duration::from_secs(300);

#[test]
fn random_events_break_no_promise() {
    let number = |name| env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let (only, seeds, mut checked) = (number("STEWARD_SEED"), number("STEWARD_SEEDS").unwrap_or(40), 0);
    for seed in only.map_or(0..seeds, |seed| seed..seed + 1) {
        let run = std::panic::catch_unwind(|| Run::play(seed));
        checked += run.unwrap_or_else(|_| panic!("repeat this with STEWARD_SEED={seed}"));
    }
    assert!(only.is_some() || checked >= seeds / 2, "only {checked} changes of the voters were checked");
}

/// The generator SplitMix64.
#[derive(Default)]
struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let bits = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ bits >> 31) % limit
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    fn disk(&mut self) -> DiskId {
        DiskId(self.below(7))
    }

    fn number(&mut self) -> u64 {
        self.pick(&[0, 1, 50, u64::MAX - 1, u64::MAX])
    }

    fn duration(&mut self) -> Duration {
        self.pick(&[Duration::ZERO, Duration::from_millis(1), Duration::from_secs(2), Duration::MAX])
    }

    fn member(&mut self, disk: DiskId, voter: bool) -> Member {
        let (node, address) = (format!("n{}", disk.0 % 5), self.pick(&["", "a", "a", "b"]).to_owned());
        let placement = self.pick(&[Placement::Ordinary, Placement::Preferred, Placement::NeverVotes]);
        let witness = self.one_in(10);
        Member { node, disk, client_address: address.clone(), peer_address: address, voter, witness, placement }
    }

    fn report(&mut self) -> Report {
        let mut tenure = || self.one_in(10).then(|| Tenure { epoch: Epoch(self.number()), disk: self.disk() });
        Report {
            primary: tenure(),
            leader: tenure(),
            condition: Condition {
                applied: LogIndex(self.number()),
                is_sound: !self.one_in(8),
                has_started: !self.one_in(8),
                has_room: !self.one_in(8),
                flush: self.duration(),
                completed_flush: self.duration(),
                recent_elections: self.number() as u32,
            },
            committed: LogIndex(self.number()),
            stored: LogIndex(self.number()),
            round_trips: (0..self.below(7)).map(|_| (self.disk(), self.duration())).collect(),
            lag: self.one_in(5).then(|| self.pick(&[Lag::Machine, Lag::Log, Lag::Room])),
            is_stopping: self.one_in(20),
        }
    }
}

#[derive(Default)]
struct Run {
    dice: Dice,
    steward: Steward,
    situation: Situation,
    /// What this node sees while it is the leader.
    log: Leadership,
    running: Option<Effect>,
    /// The requests without an answer, each with its time and the log's last index then.
    open: BTreeMap<u64, (Change, Duration, LogIndex)>,
    /// The log's last index when a disk first asked to join. Its vote outlives that request.
    joined: BTreeMap<DiskId, LogIndex>,
    /// How many changes of the voters were checked.
    checked: u64,
}

impl Run {
    fn play(seed: u64) -> u64 {
        let mut run = Self { dice: Dice(seed), steward: Steward::new(OWN), ..Self::default() };
        let disks = (1..=1 + seed % 5).map(DiskId);
        run.situation.members = disks.clone().map(|disk| run.dice.member(disk, true)).collect();
        run.situation.chain = run.dice.one_in(2).then(|| disks.collect());
        run.elect(OWN);
        let mut step = 0;
        while step < STEPS || !run.open.is_empty() {
            step += 1;
            run.change_world();
            let event = run.choose_event(step as u64, step < STEPS);
            run.situation.leadership = run.situation.report.leader.filter(|it| it.disk == OWN).map(|_| run.log.clone());
            run.step(Event::Observed(run.situation.clone()));
            event.into_iter().for_each(|event| run.step(event));
        }
        run.checked
    }

    fn elect(&mut self, disk: DiskId) {
        let report = &mut self.situation.report;
        report.leader = Some(Tenure { epoch: report.leader.map_or(Epoch(1), |old| old.epoch.next()), disk });
        report.primary = report.leader;
    }

    fn change_world(&mut self) {
        let Self { dice, situation, log, .. } = self;
        situation.now += Duration::from_millis(dice.pick(&[0, 1, 100, 250, 250, 1_000]));
        log.last.0 += u64::from(dice.one_in(10));
        for member in situation.members.iter().filter(|_| dice.one_in(4)) {
            log.stored.insert(member.disk, log.last);
            log.in_contact.insert(member.disk);
        }
        log.in_contact.retain(|_| !dice.one_in(30));
        log.may_be_alive.clone_from(&log.in_contact);
        if dice.one_in(20) {
            situation.report.condition = dice.report().condition;
            log.membership = match dice.below(10) {
                0 => MembershipState::Uncommitted,
                1 => MembershipState::Joint(situation.members.iter().map(|member| member.disk).collect()),
                _ => MembershipState::Committed,
            };
        }
        if dice.one_in(40) {
            let leader = if dice.one_in(4) { dice.disk() } else { OWN };
            self.elect(leader);
        }
    }

    fn choose_event(&mut self, number: u64, may_ask: bool) -> Option<Event> {
        let (dice, disk) = (&mut self.dice, DiskId(number % 7));
        if self.running.is_some() && dice.one_in(3) {
            let (why, other) = (String::new, dice.disk());
            let failures = [
                ChangeResult::Waiting(why()),
                ChangeResult::Refused(why()),
                ChangeResult::Unknown(why()),
                ChangeResult::Elsewhere(other),
            ];
            let answer = failures.into_iter().nth(dice.below(10) as usize).unwrap_or(ChangeResult::Done);
            if answer == ChangeResult::Done {
                self.carry_out();
            }
            return Some(Event::Ended(answer));
        }
        let change = match dice.below(if may_ask { 40 } else { 20 }) {
            0 => return Some(Event::Reported(disk, Peer::Silent)),
            1..15 if disk != OWN => return Some(Event::Reported(disk, Peer::Reported(dice.report()))),
            21 | 24 | 34 => Change::Remove(disk),
            22 => Change::Promote(disk),
            23 => Change::Transfer(disk),
            25 if dice.one_in(20) => Change::Stop,
            20 | 26..34 => {
                self.joined.entry(disk).or_insert(self.log.last);
                Change::Join(Join { invited: dice.one_in(2), ..Join::inviting(&dice.member(disk, false), false) })
            }
            _ => return None,
        };
        self.open.insert(number, (change.clone(), self.situation.now, self.log.last));
        Some(Event::Asked(number, change))
    }

    fn carry_out(&mut self) {
        match self.running.clone().expect("a change is running") {
            Effect::ChangeMembers(MemberChange { set, voters, removed }) => {
                let old = self.situation.members.iter().filter(|it| !it.voter || voters.contains(&it.disk));
                let kept = old.filter(|it| !removed.contains(&it.disk)).cloned();
                let members: BTreeMap<_, _> = kept.chain(set).map(|it| (it.disk, it)).collect();
                self.situation.members =
                    members.into_values().map(|it| Member { voter: voters.contains(&it.disk), ..it }).collect();
                self.log.membership = MembershipState::Committed;
            }
            Effect::Transfer(to) | Effect::Resign(to) if !self.dice.one_in(4) => self.elect(to),
            Effect::RemoveFromChain(disk) => self.situation.chain.iter_mut().for_each(|it| it.retain(|it| *it != disk)),
            _ => {}
        }
    }

    fn step(&mut self, event: Event) {
        if matches!(event, Event::Ended(_)) {
            self.running = None;
        }
        for effect in self.steward.step(event) {
            match &effect {
                Effect::Answer(number, _) => assert!(self.open.remove(number).is_some(), "{effect:?} comes again"),
                Effect::AppendCanary => self.log.last.0 += u64::from(!self.dice.one_in(4)),
                Effect::Record { .. } | Effect::Unfit(_) => {}
                _ => {
                    if let Effect::ChangeMembers(change) = &effect {
                        self.check_voters(&change.voters);
                    }
                    assert_eq!(self.running.replace(effect), None, "a second change starts");
                }
            }
        }
        let _ = self.steward.standing(); // Must not panic either.
        for (change, asked_at, _) in self.open.values() {
            assert!(self.situation.now < *asked_at + ANSWER_MAX, "{change:?} gets no answer");
        }
    }

    fn check_voters(&mut self, new: &BTreeSet<DiskId>) {
        let old: BTreeSet<_> = self.situation.members.iter().filter(|it| it.voter).map(|it| it.disk).collect();
        if old == *new || self.log.membership == MembershipState::Joint(new.clone()) {
            return;
        }
        let changes = |disk: &DiskId| old.contains(disk) != new.contains(disk);
        let asked = self.open.values().filter_map(|(change, _, last)| match change {
            Change::Remove(disk) | Change::Promote(disk) if changes(disk) => Some(last),
            _ => None,
        });
        let joined = new.difference(&old).filter_map(|disk| self.joined.get(disk));
        let before = asked.chain(joined).min().expect("somebody has asked for the change");
        for voters in [&old, new] {
            let with_canary = voters.iter().filter(|disk| self.log.stored.get(disk) > Some(before)).count();
            assert!(2 * with_canary > voters.len(), "{with_canary} of {voters:?} have an entry after {before}");
        }
        self.checked += 1;
    }
}
