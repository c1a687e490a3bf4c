//! Counts log entries by kind and by outcome.

use replicator_machine::{AppliedEntry, Command, Entry, Outcome, RequestResult};

/// A label and its count.
type Count = (&'static str, u64);

/// The index of requests in [`Tally::kinds`].
const REQUEST: usize = 4;
/// The index of replication-internal entries in [`Tally::kinds`].
const REPLICATION_INTERNAL: usize = 14;

/// Replay statistics: counts of log entries by kind and by outcome, and of pushed events.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tally {
    kinds: [Count; 20],
    outcomes: [Count; 25],
    /// The number of events pushed by the module.
    pub pushes: u64,
    /// The total size of the pushed events.
    pub push_bytes: u64,
    /// The total size of the requests.
    pub request_bytes: u64,
}

impl Tally {
    /// Counts an entry and its outcome.
    pub fn add(&mut self, entry: &Entry, applied: &AppliedEntry) {
        if let Command::Request { request, .. } | Command::UserRequest { request, .. } = &entry.command {
            self.request_bytes += request.len() as u64;
        }
        count(&mut self.kinds, kind(&entry.command));
        count(&mut self.outcomes, outcome(&applied.outcome));
        self.pushes += applied.pushes.len() as u64;
        self.push_bytes += applied.pushes.iter().map(|push| push.payload.len() as u64).sum::<u64>();
    }

    /// Counts a replication-internal entry, which the state machine doesn't apply.
    pub const fn add_internal(&mut self) {
        count(&mut self.kinds, (REPLICATION_INTERNAL, "strategy's own"));
    }

    /// Returns the counts added since `earlier`, a previous clone of this tally.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let mut since = self.clone();
        since.kinds.iter_mut().zip(earlier.kinds).for_each(|(now, then)| now.1 -= then.1);
        since.outcomes.iter_mut().zip(earlier.outcomes).for_each(|(now, then)| now.1 -= then.1);
        since.pushes -= earlier.pushes;
        since.push_bytes -= earlier.push_bytes;
        since.request_bytes -= earlier.request_bytes;
        since
    }

    #[must_use]
    pub fn entries(&self) -> u64 {
        self.kinds.iter().map(|kind| kind.1).sum()
    }

    /// The number of clients' requests.
    #[must_use]
    pub const fn requests(&self) -> u64 {
        self.kinds[REQUEST].1
    }

    /// The number of entries of each kind, without kinds that didn't occur.
    pub fn kinds(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.kinds.into_iter().filter(|(_, count)| *count > 0)
    }

    /// The number of each outcome, without outcomes that didn't occur.
    pub fn outcomes(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.outcomes.into_iter().filter(|(_, count)| *count > 0)
    }
}

const fn count(counts: &mut [Count], (place, name): (usize, &'static str)) {
    counts[place] = (name, counts[place].1 + 1);
}

const fn kind(command: &Command) -> (usize, &'static str) {
    match command {
        Command::Genesis(_) => (0, "genesis"),
        Command::OpenSession { .. } | Command::OpenSharedSession => (1, "session opened"),
        Command::CloseSession { .. } => (2, "session closed"),
        Command::KeepAlive { .. } => (3, "session kept"),
        Command::Request { .. } | Command::UserRequest { .. } => (REQUEST, "request"),
        Command::Tick => (5, "tick"),
        Command::Recover { .. } => (6, "recovery"),
        Command::Activate { .. } => (7, "activation"),
        Command::Upgrade { .. } => (8, "upgrade"),
        Command::SetBack { .. } => (9, "time set back"),
        Command::RaiseLevel { .. } => (10, "feature level raised"),
        Command::SetLimits { .. } => (11, "limits changed"),
        Command::LogIn { .. } => (12, "login"),
        Command::LogOut { .. } => (13, "log-out"),
        Command::AnswerFetch { .. } => (15, "fetch answered"),
        Command::Erase { .. } => (16, "erasure"),
        Command::MarkFetch { .. } => (17, "fetch marked"),
        Command::HoldFetches { .. } => (18, "fetches held or released"),
        Command::SetAppConfig { .. } => (19, "configuration changed"),
    }
}

fn outcome(outcome: &Outcome) -> (usize, &'static str) {
    match outcome {
        Outcome::Genesis => (0, "begun"),
        Outcome::SessionOpened { .. } => (1, "session opened"),
        Outcome::SessionClosed { .. } => (2, "session closed"),
        Outcome::Kept { .. } => (3, "session kept"),
        Outcome::Executed { result, .. } if crate::answer::is_refusal(result) => (19, "refused by the module"),
        Outcome::Executed { result: RequestResult::Reply(_), .. } => (4, "executed"),
        Outcome::Executed { result: RequestResult::Trap(_), .. } => (5, "trapped"),
        Outcome::Ticked { .. } => (6, "ticked"),
        Outcome::Refused(_) => (7, "refused"),
        Outcome::Recovered { .. } => (8, "recovered"),
        Outcome::Activated { .. } => (9, "activated"),
        Outcome::ActivationRefused(_) => (10, "activation refused"),
        Outcome::Upgraded => (11, "upgraded"),
        Outcome::UpgradeRefused { .. } => (12, "upgrade refused"),
        Outcome::SetBack { .. } => (13, "time set back"),
        Outcome::LevelRaised { .. } => (14, "feature level raised"),
        Outcome::LimitsSet => (15, "limits changed"),
        Outcome::LimitsRefused(_) => (16, "limits refused"),
        Outcome::LoggedIn => (17, "logged in"),
        Outcome::LoggedOut { .. } => (18, "logged out"),
        Outcome::FetchAnswered { .. } => (20, "fetch answered"),
        Outcome::Erased => (21, "erased"),
        Outcome::FetchMarked { .. } => (22, "fetch marked"),
        Outcome::FetchHoldSet => (23, "fetches held or released"),
        Outcome::AppConfigSet => (24, "configuration changed"),
    }
}
