//! The rules of docs/internals/chain.md. The model can leave out one at a time, which shows why it is needed.

/// A rule of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A disk that has promised to obey an attempt obeys none with a lower number (safety rule 6).
    OrderedAttempts,
    /// A promise is durable before it is answered, and still there after a restart (safety rule 4).
    PromiseIsDurable,
    /// A replica that has promised to end an epoch acknowledges nothing more in it (safety rule 8).
    SealedIsSilent,
    /// A replica that has promised to end an epoch passes no read barrier in it (safety rules 8 and 11).
    SealedPassesNoBarrier,
    /// The target, at which all logs must end, is the greatest log end among the answers that count, and not just any
    /// of them (safety rule 6).
    TargetIsGreatest,
    /// An attempt to change the chain has only one target. A coordinator that has forgotten it needs a new attempt
    /// (safety rule 6).
    OneTarget,
    /// Only the last attempt granted in an epoch can begin the next one (safety rule 7).
    LastGrantOnly,
    /// The next chain consists of the replicas that have confirmed where their logs end, and not of all that have
    /// answered `Seal` (safety rule 7).
    ConfirmedOnly,
    /// A replica confirms that its log ends at the target only when it has dropped all later entries (safety rule 7).
    DropsTheRest,
    /// A replica confirms that its log ends at the target only when it holds all entries up to there (safety rule 7).
    HoldsTheTarget,
    /// A replica confirms that its log ends at the target only when the whole log is durable (safety rule 7).
    EqualIsDurable,
    /// A disk obeys `Equalise` only in the newest epoch that it knows.
    EqualiseInItsEpoch,
    /// A disk ignores configurations of epochs before that of its log's last entry. A restarted process thus knows at
    /// least the epoch of its log.
    LogKnowsItsEpoch,
    /// The primary's own fsync is needed for a commit, like those of all others (safety rule 5).
    PrimaryPersists,
    /// An entry is committed when all members have acknowledged it, and not when some have (safety rule 5).
    AllAcknowledge,
    /// An append of another epoch is dropped (safety rule 5).
    AppendsOfTheEpoch,
    /// An acknowledgement of another epoch is dropped (safety rule 5).
    AcknowledgementsOfTheEpoch,
    /// An append is accepted only if the log's last entry is the one before it, by index and epoch (safety rule 6).
    AppendsFollow,
    /// A restarted process acknowledges nothing until a configuration names its new incarnation (safety rule 8).
    NobodyResumes,
    /// A learner that the chain names in an earlier incarnation drops no entries, because it may have acknowledged them
    /// before its restart (safety rule 5).
    NamedDropsNothing,
    /// A learner that has promised to end the epoch drops no entries, because it may be a member of the next epoch
    /// (safety rule 7).
    PromisedDropsNothing,
    /// Only the log ends of disks in the current chain determine the target (safety rule 7).
    LearnersDontCount,
    /// A wiped disk has a new id, so it isn't a member in place of the old one (safety rule 1).
    WipedDisksDontCount,
    /// A disk whose incarnation isn't greater than all earlier ones is an old copy, and counts as wiped (safety rule
    /// 2).
    OldIncarnationsDontCount,
    /// A disk of the chain whose log ends neither at the epoch's start nor in the epoch is an old copy, and doesn't
    /// count (safety rule 2).
    ElsewhereDoesntCount,
    /// A read's barrier must pass every member (safety rule 11).
    BarrierAsksAll,
    /// A read's barrier begins after the read has arrived (safety rule 11).
    BarrierAfterTheRead,
    /// The index that a read must see is at least the epoch's start (safety rule 11).
    ReadsFromTheStart,
}
