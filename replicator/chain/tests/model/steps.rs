//! The steps of the model: which are possible in a state, and their results.

use std::sync::atomic::AtomicU32;

use crate::{
    Bounds,
    rules::Rule,
    state::{Entry, MemberId, State},
};

/// A step of the model. Disks are given as indexes of [`State::disks`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// The configuration group grants the next attempt to change the chain in the current epoch.
    Grant,
    /// `Seal` arrives at a disk.
    Seal { disk: usize, epoch: u8, attempt: u8 },
    /// The attempt's coordinator stops waiting for answers, and chooses where all logs must end.
    ChooseTarget { attempt: u8 },
    /// `Equalise` and a fetched entry arrive, so that the log gets one step nearer to the target.
    Equalise { disk: usize, epoch: u8, attempt: u8 },
    /// The configuration group accepts the attempt's new chain, which begins the next epoch.
    Configure { attempt: u8 },
    /// `Configured` arrives at a disk.
    Learn { disk: usize, epoch: u8 },
    /// A client proposes an entry to the primary of an epoch.
    Propose { epoch: u8 },
    /// `Append` arrives, or the primary appends an entry that it held back.
    Append { disk: usize, entry: Entry },
    /// The disk's log becomes durable, and is acknowledged.
    Persist { disk: usize },
    /// The primary has all acknowledgements of one more entry, and answers the client.
    Commit { epoch: u8 },
    /// A learner fetches an entry.
    Fetch { disk: usize, source: usize },
    /// A client sends a linearizable read to the primary of an epoch.
    Ask { epoch: u8 },
    /// A second read uses the barrier that is in flight.
    Share,
    /// The read's barrier arrives at a disk.
    Pass { disk: usize },
    /// The primary knows that all members have passed the barrier, and answers the read.
    Answer,
    /// The process restarts. With `kept`, writes that weren't durable have reached the disk.
    Restart { disk: usize, kept: bool },
    /// The disk's folder is empty at the next start.
    Wipe { disk: usize },
    /// The disk's folder is copied.
    Copy { disk: usize },
    /// The copy replaces the disk's folder.
    PutBack,
}

/// Bits of [`State::broken`], for invariants that can only be checked in a step. Each has the invariant's number.
pub(crate) const UNCONFIRMED: u16 = 1;
pub(crate) const SEALED_ACKNOWLEDGED: u16 = 3;
pub(crate) const PROMISE_DECREASED: u16 = 4;
pub(crate) const COMMITTED_TRUNCATED: u16 = 7;
pub(crate) const ENTERED_ELSEWHERE: u16 = 8;
pub(crate) const STALE_READ: u16 = 9;
pub(crate) const LOST_DISK_COUNTED: u16 = 11;

/// The protocol of docs/internals/chain.md, with all rules or without one of them.
pub(crate) struct Protocol {
    pub(crate) bounds: Bounds,
    pub(crate) without: Option<Rule>,
    pub(crate) found: AtomicU32,
}

impl Protocol {
    pub(crate) fn holds(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    /// The initial state: a chain with empty logs, which all of its members know. The other disks are learners.
    pub(crate) fn founded(&self) -> State {
        let mut state = State { epoch: 1, ..State::default() };
        for slot in 0..self.bounds.disks {
            state.disks[slot].known = 1;
            state.epochs[0].chain[slot] = (slot < self.bounds.chain).then(MemberId::default);
        }
        state
    }

    pub(crate) fn steps(&self, s: &State, steps: &mut Vec<Step>) {
        let bounds = &self.bounds;
        if s.steps.0 == bounds.depth {
            return;
        }
        steps.push(Step::Grant);
        for attempt in 1..=s.at(s.epoch).granted {
            steps.push(Step::ChooseTarget { attempt });
            steps.push(Step::Configure { attempt });
        }
        for epoch in 1..=s.epoch {
            steps.push(Step::Propose { epoch });
            steps.push(Step::Commit { epoch });
            for disk in 0..bounds.disks {
                steps.push(Step::Learn { disk, epoch });
                for attempt in 1..=s.at(epoch).granted {
                    steps.push(Step::Seal { disk, epoch, attempt });
                    steps.push(Step::Equalise { disk, epoch, attempt });
                }
            }
        }
        for disk in 0..bounds.disks {
            steps.extend(s.entries_sent().map(|entry| Step::Append { disk, entry }));
            steps.push(Step::Persist { disk });
            steps.extend((0..bounds.disks).map(|source| Step::Fetch { disk, source }));
            if s.restarts < bounds.restarts {
                steps.push(Step::Restart { disk, kept: false });
                steps.push(Step::Restart { disk, kept: true });
            }
            if s.wipes < bounds.wipes {
                steps.push(Step::Wipe { disk });
            }
            if s.copies < bounds.copies && s.copy.is_none() {
                steps.push(Step::Copy { disk });
            }
        }
        if s.copy.is_some() {
            steps.push(Step::PutBack);
        }
        match s.read {
            None if bounds.reads => steps.extend((1..=s.epoch).map(|epoch| Step::Ask { epoch })),
            Some(read) if !read.answered => {
                steps.extend((0..bounds.disks).map(|disk| Step::Pass { disk }));
                steps.push(Step::Share);
                steps.push(Step::Answer);
            }
            _ => (),
        }
    }

    /// The state after a step. None if the step isn't possible, or changes nothing.
    pub(crate) fn step(&self, before: &State, step: Step) -> Option<State> {
        let mut after = *before;
        after.steps.0 += 1;
        match step {
            Step::Grant => self.grant(&mut after),
            Step::Seal { disk, epoch, attempt } => self.seal(&mut after, disk, (epoch, attempt)),
            Step::ChooseTarget { attempt } => self.choose_target(&mut after, attempt),
            Step::Equalise { disk, epoch, attempt } => self.equalise(&mut after, disk, (epoch, attempt)),
            Step::Configure { attempt } => self.configure(&mut after, attempt),
            Step::Learn { disk, epoch } => self.learn(&mut after, disk, epoch),
            Step::Propose { epoch } => self.propose(&mut after, epoch),
            Step::Append { disk, entry } => self.append(&mut after, disk, entry),
            Step::Persist { disk } => self.persist(&mut after, disk),
            Step::Commit { epoch } => self.commit(&mut after, epoch),
            Step::Fetch { disk, source } => self.fetch(&mut after, disk, source),
            Step::Ask { epoch } => self.ask(&mut after, epoch),
            Step::Share => self.share(&mut after),
            Step::Pass { disk } => self.pass(&mut after, disk),
            Step::Answer => self.answer(&mut after),
            Step::Restart { disk, kept } => self.restart(&mut after, disk, kept),
            Step::Wipe { disk } => self.wipe(&mut after, disk),
            Step::Copy { disk } => self.copy(&mut after, disk),
            Step::PutBack => self.put_back(&mut after),
        }?;
        for slot in 0..self.bounds.disks {
            Self::watch(before, &mut after, slot, step);
        }
        (after != *before).then_some(after)
    }

    /// Checks invariants 3 and 4 of docs/internals/safety.md, which any step may violate.
    fn watch(before: &State, after: &mut State, slot: usize, step: Step) {
        let (was, is) = (before.disks[slot], after.disks[slot]);
        let same = was.member.disk == is.member.disk && step != Step::PutBack;
        if same && is.promise < was.promise {
            after.broken |= 1 << PROMISE_DECREASED;
        }
        let acknowledged = (1..=after.epoch)
            .any(|e| e <= was.promise.0 && after.at(e).acknowledged[slot] > before.at(e).acknowledged[slot]);
        let passed = after.read.is_some_and(|read| {
            read.epoch <= was.promise.0 && read.passed[slot] && before.read.is_none_or(|before| !before.passed[slot])
        });
        if acknowledged || passed {
            after.broken |= 1 << SEALED_ACKNOWLEDGED;
        }
    }

    /// Whether the newest configuration that the disk knows has this incarnation as a member, and the disk hasn't made
    /// a promise for that epoch.
    pub(crate) fn active(&self, s: &State, slot: usize) -> bool {
        let disk = &s.disks[slot];
        disk.promise.0 < disk.known && self.is_named(s, slot)
    }

    pub(crate) fn is_named(&self, s: &State, slot: usize) -> bool {
        let disk = &s.disks[slot];
        disk.known > 0
            && s.at(disk.known).chain[slot].is_some_and(|named| {
                named.disk == disk.member.disk
                    && (named.incarnation == disk.member.incarnation || !self.holds(Rule::NobodyResumes))
            })
    }

    /// The slot of the epoch's primary, if it is active there.
    pub(crate) fn primary(&self, s: &State, epoch: u8) -> Option<usize> {
        let slot = s.at(epoch).primary().expect("no chain is empty");
        (s.disks[slot].known == epoch && self.active(s, slot)).then_some(slot)
    }
}
