//! Plans the writes of a recovery or restore to the logs and `meta`, and executes them step by step.
//!
//! All bytes are computed before anything is written, and every step is idempotent, so after a crash the steps are
//! simply run again. The first step marks the data directory as under recovery, and the last step clears that mark.
//! Both replace `meta` atomically.

use std::sync::mpsc;

use bytes::Bytes;
use replicator_chain::MemberId;
use replicator_environment::Environment;
use replicator_machine::{Command, Entry, Rules, limits::Limit, session_id};
use replicator_replication::{Member, Placement, chain::offline as group, majority::offline};
use replicator_storage::{DiskLog, DiskLogOptions, KnownMember, Log, LogRecord, Meta, NodeDir, NodeKind, StorageError};
use replicator_types::{
    ClusterId, DiskId, Epoch, Incarnation, Lineage, LogIndex, Position, Seed, Sequence, SessionId, User,
    codec::{self, Format},
};
use serde::{Deserialize, Serialize};

use super::{Findings, Recovered, RecoveryError, restoring::RestorePlan};
use crate::folder::{GROUP_LOG, LOG, known_member};

/// An unfinished recovery or restore, as persisted in `meta`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PendingOperation {
    /// `replicator recover`.
    Recovery(Plan),
    /// A restore that an earlier release has begun. It doesn't hold fetches, so it isn't resumed.
    Restore(Box<RestorePlan>),
    /// Like `Restore`, with limits that the operator has set.
    RestoreWithLimits(Box<RestorePlan>, Vec<(Limit, u64)>),
    /// `replicator snapshot restore`, with the limits that the operator has set, if any.
    RestoreHoldingFetches(Box<RestorePlan>, Vec<(Limit, u64)>),
}

impl Format for PendingOperation {
    const WHAT: &'static str = "interrupted recovery or restore";
    const VERSION: u8 = 2;
    const VERSION_MAX: u8 = 4;

    fn version(&self) -> u8 {
        match self {
            Self::Recovery(_) | Self::Restore(_) => Self::VERSION,
            Self::RestoreWithLimits(..) => 3,
            Self::RestoreHoldingFetches(..) => 4,
        }
    }
}

/// The steps of a recovery, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Persists the plan in `meta`, which prevents a node from starting.
    Mark,
    /// Appends the new entries to the application log.
    Log,
    /// Empties the log of the chain's configuration group.
    ClearGroup,
    /// Writes the new log of the chain's configuration group.
    Group,
    /// Persists the new identity in `meta`, and removes the plan.
    Finish,
}

pub(crate) const STEPS: [Step; 5] = [Step::Mark, Step::Log, Step::ClearGroup, Step::Group, Step::Finish];

/// Everything that a recovery will write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    /// For a restore: the new cluster's id, and this node's kind in it. `None` for a recovery, which keeps both.
    founds: Option<(ClusterId, NodeKind)>,
    pub(crate) lineage: Lineage,
    pub(crate) disk: DiskId,
    incarnation: Incarnation,
    vote: Vec<u8>,
    members: Vec<KnownMember>,
    /// The last retained log position, from the log or an image. The new entries follow it.
    base: Position,
    pub(super) log: Vec<(Position, Bytes)>,
    /// The complete new log of the chain's configuration group. Empty in majority mode.
    pub(super) group: Vec<(Position, Bytes)>,
    others: Vec<(String, bool)>,
    least_chain: u32,
}

/// The inputs from which [`Plan::begin`] plans a new lineage.
pub(crate) struct LineageStart<'a> {
    /// For a restore: the new cluster's id, and this node's kind in it. `None` for a recovery, which keeps both.
    pub(crate) founds: Option<(ClusterId, NodeKind)>,
    pub(crate) incarnation: Incarnation,
    /// This node's entry in the membership, with its old disk id, which the new lineage must not reuse.
    pub(crate) own: Member,
    /// The other members. They are non-voting placeholders until they rejoin with new disk ids.
    pub(crate) places: &'a [Member],
    /// All known lineages, including the lineage being replaced.
    pub(crate) known: &'a [Lineage],
    pub(crate) replaces: Lineage,
    /// Position of the last retained entry.
    pub(crate) base: Position,
    /// The new Raft term must exceed this term and, in majority mode, also the term of `base`.
    pub(crate) term: Epoch,
    /// In chain mode: an epoch that the new epoch must exceed, and the minimum chain length at which writes are
    /// accepted.
    pub(crate) chain: Option<(Epoch, u32)>,
    /// Commands to append after the `Recover` command that starts the lineage.
    pub(crate) commands: Vec<Command>,
    /// Requests to the module, each with its caller, that the new lineage executes before those of clients.
    pub(crate) requests: &'a [(User, Bytes)],
}

impl Plan {
    pub(super) fn make(
        dir: &NodeDir,
        found: &Findings,
        requests: &[(User, Bytes)],
        environment: &Environment,
    ) -> Result<Self, RecoveryError> {
        let meta = &dir.meta();
        let replaces = meta.cluster.map(|(_, lineage)| lineage).or(found.lineages.last().copied());
        let voted = dir.vote().as_deref().map(offline::term_of).transpose();
        let voted = voted.map_err(|source| RecoveryError::Unreadable { what: "vote", source })?.unwrap_or_default();
        let (term, chain) = match &found.chain {
            None => (voted, None),
            Some((book, group_last)) => {
                // The new epoch must exceed every epoch that this replica has promised or may still be asked about, so
                // that it ignores stale messages.
                let promised = meta.sealed_epoch.max(meta.seal_attempt.map(|(epoch, _)| epoch)).unwrap_or_default();
                let epoch = book.epoch.max(promised);
                let term = voted.max(group_last.map_or(Epoch(0), |last| last.epoch));
                (term, Some((epoch, book.record.least_chain.max(1))))
            }
        };
        let beginning = LineageStart {
            founds: None,
            incarnation: Incarnation(meta.incarnation.0 + 1),
            own: Member { node: meta.node.clone(), disk: meta.disk, ..found.own.clone() },
            places: &places(found, meta),
            known: &found.lineages,
            replaces: replaces.expect("a log with a history has a lineage"),
            base: found.last,
            term,
            chain,
            commands: Vec::new(),
            requests,
        };
        Ok(Self::begin(beginning, environment))
    }

    /// Creates the plan for a new lineage, with the exact bytes of all new entries.
    pub(crate) fn begin(from: LineageStart<'_>, environment: &Environment) -> Self {
        let LineageStart { founds, incarnation, own, places, known, replaces, base, term, chain, commands, requests } =
            from;
        let random = || u64::from_le_bytes(environment.random());
        let disk = DiskId(std::iter::repeat_with(random).find(|id| *id != own.disk.0).expect("random"));
        let known = || known.iter().copied().chain([replaces]);
        // Lineage 0 means "none". Session ids embed only part of the lineage, so that part must be unique too.
        let new = |lineage: &Lineage| lineage.0 != 0 && known().all(|old| !shares_session_ids(*lineage, old));
        let lineage = std::iter::repeat_with(|| Lineage(random())).find(new).expect("random");
        let placement = if own.never_votes() { Placement::Ordinary } else { own.placement };
        let own = Member { disk, voter: true, placement, ..own };
        // The old lineage may have sent the module's HTTP requests in entries that are lost, so hold all of them.
        let level = Rules::level_of(|rules| rules.holds_fetches);
        let hold = [Command::RaiseLevel { level }, Command::HoldFetches { is_held: true }];
        let commands = [Command::Recover { replaces, lineage }].into_iter().chain(commands).chain(hold);
        let entry = |command| Entry { time_us: environment.clock.now_us(), seed: Seed(environment.random()), command };
        let mut entries: Vec<Vec<u8>> = commands.map(|command| codec::encode(&entry(command))).collect();
        if !requests.is_empty() {
            // A session's id depends on the index of the entry that opens it. In majority mode, the new entries follow
            // an entry with the membership.
            let index = LogIndex(base.index.0 + 1 + u64::from(chain.is_none()) + entries.len() as u64);
            let open = entry(Command::OpenSharedSession);
            let session = session_id(lineage, Position { index, ..base }, open.seed);
            entries.push(open.encode());
            entries.extend(session_commands(session, requests).map(|command| entry(command).encode()));
        }
        let (log, group, term, least_chain) = match chain {
            None => {
                let term = term.max(base.epoch).next();
                (offline::takeover_entries(&own, places, Some(base), term, &entries), Vec::new(), term, 1)
            }
            Some((epoch, least)) => {
                let term = term.next();
                let epoch = epoch.max(base.epoch).next();
                let mut end = Position { epoch, ..base };
                let record = |entry: Vec<u8>| {
                    end.index = end.index.next();
                    LogRecord { position: end, payload: entry.into() }
                };
                let log: Vec<LogRecord> = entries.into_iter().map(record).collect();
                let life = MemberId { disk, incarnation };
                (log, group::founding(&own, places, life, term, (epoch.next(), end), least), term, least)
            }
        };
        let kept = |records: Vec<LogRecord>| records.into_iter().map(|r| (r.position, r.payload)).collect();
        let mut others: Vec<_> = places.iter().map(|place| (place.node.clone(), place.witness)).collect();
        others.sort();
        Self {
            founds,
            lineage,
            disk,
            incarnation,
            vote: offline::vote(term, disk),
            members: [&own].into_iter().chain(places).map(known_member).collect(),
            base,
            log: kept(log),
            group: kept(group),
            others,
            least_chain,
        }
    }

    /// Describes the result of the executed plan, given the data directory's `meta`.
    pub(crate) fn outcome(&self, meta: &Meta, carried_on: bool) -> Recovered {
        let known = meta.cluster.map(|(cluster, _)| cluster);
        Recovered {
            node: meta.node.clone(),
            disk: self.disk,
            cluster: self.founds.map(|(cluster, _)| cluster).or(known).unwrap_or_default(),
            lineage: self.lineage,
            others: self.others.clone(),
            least_chain: self.least_chain,
            carried_on,
        }
    }

    /// Executes `step` durably. Repeating a step is harmless.
    pub(crate) fn carry_out(&self, step: Step, dir: &NodeDir) -> Result<(), StorageError> {
        // Opens a log, or returns `None` if it already ends with `entries`. Their term was never used before, so
        // comparing the last position suffices.
        let unwritten = |name, entries: &[(Position, Bytes)]| {
            let log = DiskLog::open(dir, name, DiskLogOptions::default())?.0;
            let written = log.ends().last == entries.last().map(|(end, _)| *end);
            Ok::<_, StorageError>((!written).then_some(log))
        };
        match step {
            Step::Mark => {
                dir.update(|meta| meta.recovery = Some(codec::encode(&PendingOperation::Recovery(self.clone()))))
            }
            Step::Log => {
                let Some(log) = unwritten(LOG, &self.log)? else { return Ok(()) };
                if log.holds(self.base)? {
                    log.truncate_after(Some(self.base))?;
                } else {
                    // `base` is the position of an image that the log never reached.
                    log.purge_through(self.base)?;
                }
                append(&log, &self.log)
            }
            Step::ClearGroup | Step::Group if self.group.is_empty() => Ok(()),
            Step::ClearGroup => {
                let Some(log) = unwritten(GROUP_LOG, &self.group)? else { return Ok(()) };
                log.truncate_after(None)?;
                append(&log, &[])
            }
            Step::Group => unwritten(GROUP_LOG, &self.group)?.map_or(Ok(()), |log| append(&log, &self.group)),
            Step::Finish => dir.update(|meta| {
                meta.recovery = None;
                meta.disk = self.disk;
                let founded = self.founds.map(|(cluster, _)| cluster);
                meta.cluster =
                    founded.or(meta.cluster.map(|(cluster, _)| cluster)).map(|cluster| (cluster, self.lineage));
                meta.mode = self.founds.map(|(_, part)| part).or(meta.mode);
                meta.incarnation = self.incarnation;
                meta.vote = Some(self.vote.clone());
                meta.peers.clear();
                meta.members.clone_from(&self.members);
            }),
        }
    }
}

/// Returns the commands that execute `requests` in the newly opened `session`, and then close it.
fn session_commands(session: SessionId, requests: &[(User, Bytes)]) -> impl Iterator<Item = Command> {
    let requests = (1..).map(Sequence).zip(requests.iter().cloned()).map(move |(sequence, (user, request))| {
        Command::UserRequest { user, session, sequence, acked_below: sequence, request }
    });
    requests.chain([Command::CloseSession { session }])
}

/// Returns one non-voting placeholder for each other node name. If a name has several disk ids, a voter's entry is
/// preferred to a learner's.
fn places(found: &Findings, meta: &Meta) -> Vec<Member> {
    let mut places: Vec<Member> = Vec::new();
    for voter in [true, false] {
        for member in found.others.iter().filter(|member| member.voter == voter && member.node != meta.node) {
            if !places.iter().any(|place| place.node == member.node) {
                places.push(Member { voter: false, ..member.clone() });
            }
        }
    }
    places
}

/// Returns true if a session id from the lineage `old` could be mistaken for a session id from `lineage`.
fn shares_session_ids(lineage: Lineage, old: Lineage) -> bool {
    let mut of_old = SessionId::default();
    of_old.0[..SessionId::LINEAGE_BYTES].copy_from_slice(&old.0.to_le_bytes()[..SessionId::LINEAGE_BYTES]);
    of_old.is_of(lineage)
}

/// Appends entries, and waits until the whole log is durable.
fn append(log: &DiskLog, entries: &[(Position, Bytes)]) -> Result<(), StorageError> {
    let records = entries.iter().map(|(position, payload)| LogRecord { position: *position, payload: payload.clone() });
    let (done, durable) = mpsc::channel();
    log.append(records.collect(), Box::new(move |result| drop(done.send(result))))?;
    durable.recv().expect("a log calls everybody who waits for it")
}
