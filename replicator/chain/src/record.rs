//! The replicated state machine of the configuration group (Raft): the chain's members, and the reconfiguration attempt
//! that may replace them.

use std::fmt;

use replicator_types::{DiskId, Epoch, Incarnation, Position, codec::Format};
use serde::{Deserialize, Serialize};

/// Identifies a chain member: a replica id, and one run of that replica's process. A replica acknowledges entries only
/// in the incarnation that the configuration names. After a restart, its log still counts in forming the next chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct MemberId {
    pub disk: DiskId,
    /// How many times a process has started on the replica's data directory.
    pub incarnation: Incarnation,
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.disk, self.incarnation.0)
    }
}

/// The chain of one epoch.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Configuration {
    /// Number of the configuration, from 1.
    pub epoch: Epoch,
    /// The members from primary to tail. Invariant: not empty, and no replica appears twice.
    pub chain: Vec<MemberId>,
    /// The position at which every member's log ended when the epoch began. None if the logs were empty.
    pub start: Option<Position>,
}

impl Configuration {
    /// The first member, which orders and commits the entries.
    ///
    /// # Panics
    /// If the chain is empty, which it never is in a [`ConfigurationRecord`].
    #[must_use]
    pub fn primary(&self) -> MemberId {
        *self.chain.first().expect("a recorded chain has a member")
    }

    /// The member id, with its incarnation, of the replica `disk`. `None` if the replica isn't in the chain.
    #[must_use]
    pub fn member_id(&self, disk: DiskId) -> Option<MemberId> {
        self.chain.iter().copied().find(|member| member.disk == disk)
    }

    /// The successor of `member`. None if `member` is the tail, or not in the chain.
    #[must_use]
    pub fn successor(&self, member: MemberId) -> Option<MemberId> {
        let at = self.chain.iter().position(|other| *other == member)?;
        self.chain.get(at + 1).copied()
    }

    /// The predecessor of `member`. None if `member` is the primary, or not in the chain.
    #[must_use]
    pub fn predecessor(&self, member: MemberId) -> Option<MemberId> {
        let at = self.chain.iter().position(|other| *other == member)?;
        self.chain.get(at.checked_sub(1)?).copied()
    }

    /// True if a member's log can legitimately end at `last`: at `start`, or with a later entry of this or a newer
    /// epoch.
    ///
    /// Any other log has lost entries or is an old copy. That includes a log that passes `start` with entries of an
    /// older epoch, as those were truncated before this epoch began. An entry of a newer epoch only shows that this
    /// configuration is outdated.
    pub(crate) fn matches_log_end(&self, last: Option<Position>) -> bool {
        last == self.start || last >= self.start && last.is_some_and(|last| last.epoch >= self.epoch)
    }

    /// True if `chain` is valid: it isn't empty, and no replica appears twice.
    pub(crate) fn is_chain(chain: &[MemberId]) -> bool {
        let twice = |(at, member): (usize, &MemberId)| chain[..at].iter().any(|before| before.disk == member.disk);
        !chain.is_empty() && !chain.iter().enumerate().any(twice)
    }
}

/// A replica's durable promise to acknowledge nothing more in `epoch` or earlier, and to ignore reconfiguration
/// attempts below `(epoch, attempt)`. Comparable to a promise in Paxos.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Promise {
    /// The highest epoch in which the replica acknowledges nothing more. 0 if it has promised nothing.
    pub epoch: Epoch,
    /// Number of the reconfiguration attempt, counted within the epoch.
    pub attempt: u64,
}

/// The right to replace the configuration, which the configuration group grants to a coordinator. Only the last attempt
/// granted in an epoch is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Attempt {
    /// How many attempts were granted in this epoch. 0 if none was.
    pub number: u64,
    /// The coordinator that requested the attempt, and a nonce that is unique among that node's requests.
    pub by: (DiskId, u64),
}

/// The state that the configuration group replicates.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct ConfigurationRecord {
    /// The current configuration. None before the chain is founded.
    pub configuration: Option<Configuration>,
    /// The last reconfiguration attempt granted in the current epoch.
    pub attempt: Attempt,
    /// Minimum chain length for accepting writes.
    pub least_chain: u32,
}

/// A change of the [`ConfigurationRecord`]. Each is an entry of the configuration group's log.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ConfigurationCommand {
    /// Sets the first configuration. A new cluster starts in epoch 1 with empty logs. After `replicator recover`, the
    /// chain starts at the end of the surviving log, in an epoch above all that the surviving replica has seen.
    Found {
        /// The first epoch, at least 1.
        epoch: Epoch,
        /// The members, from primary to tail.
        chain: Vec<MemberId>,
        /// The position at which every member's log ends. None if the logs are empty.
        start: Option<Position>,
        /// Minimum chain length for accepting writes.
        least_chain: u32,
    },
    /// Asks the configuration group to grant the next attempt to replace the configuration of `epoch`.
    Attempt {
        /// The epoch that the attempt is to end.
        epoch: Epoch,
        /// The requesting coordinator, and a nonce that is unique among that node's requests.
        by: (DiskId, u64),
    },
    /// Begins the next epoch by compare-and-set: fails if `epoch` has ended, or if `attempt` isn't the last attempt
    /// granted in it (safety rule 7).
    Configure {
        /// The epoch that ends.
        epoch: Epoch,
        /// Number of the attempt in which the new members confirmed that their logs are equal.
        attempt: u64,
        /// The new members, from primary to tail.
        chain: Vec<MemberId>,
        /// The position at which the new members' logs end. None if the logs are empty.
        start: Option<Position>,
    },
    /// Changes the minimum chain length for accepting writes. Leaves the epoch and its attempt unchanged.
    SetLeastChain(u32),
}

impl Format for ConfigurationCommand {
    const WHAT: &'static str = "chain command";
    const VERSION: u8 = 2;
    const VERSION_MAX: u8 = 3;

    fn version(&self) -> u8 {
        if matches!(self, Self::SetLeastChain(_)) { 3 } else { 2 }
    }
}

/// Whether a command has changed the configuration record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandResult {
    /// The record has changed.
    Done,
    /// The record is unchanged: the command expected another epoch or attempt, or is invalid.
    Stale,
}

impl ConfigurationRecord {
    /// Applies a committed command from the configuration group's log. Deterministic.
    pub fn apply(&mut self, command: ConfigurationCommand) -> CommandResult {
        match command {
            ConfigurationCommand::Found { epoch, chain, start, least_chain } => {
                let in_order = epoch > Epoch(0) && start.is_none_or(|start| start.epoch <= epoch);
                if self.configuration.is_some() || !in_order || !Configuration::is_chain(&chain) {
                    return CommandResult::Stale;
                }
                self.configuration = Some(Configuration { epoch, chain, start });
                self.least_chain = least_chain;
            }
            ConfigurationCommand::Attempt { epoch, by } => {
                if self.epoch() != Some(epoch) {
                    return CommandResult::Stale;
                }
                self.attempt = Attempt { number: self.attempt.number + 1, by };
            }
            ConfigurationCommand::Configure { epoch, attempt, chain, start } => {
                // Attempt 0 was granted to nobody, so no replica has promised anything for it.
                let granted = attempt > 0 && attempt == self.attempt.number;
                if self.epoch() != Some(epoch) || !granted || !Configuration::is_chain(&chain) {
                    return CommandResult::Stale;
                }
                self.configuration = Some(Configuration { epoch: epoch.next(), chain, start });
                self.attempt = Attempt::default();
            }
            ConfigurationCommand::SetLeastChain(least_chain) => {
                if self.configuration.is_none() {
                    return CommandResult::Stale;
                }
                self.least_chain = least_chain;
            }
        }
        CommandResult::Done
    }

    fn epoch(&self) -> Option<Epoch> {
        self.configuration.as_ref().map(|configuration| configuration.epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member_id(disk: u64) -> MemberId {
        MemberId { disk: DiskId(disk), incarnation: Incarnation(1) }
    }

    fn attempt(epoch: u64, disk: u64, nonce: u64) -> ConfigurationCommand {
        ConfigurationCommand::Attempt { epoch: Epoch(epoch), by: (DiskId(disk), nonce) }
    }

    fn configure(epoch: u64, attempt: u64, chain: &[MemberId]) -> ConfigurationCommand {
        ConfigurationCommand::Configure {
            epoch: Epoch(epoch),
            attempt,
            chain: chain.to_vec(),
            start: Some(Position::new(1, 7)),
        }
    }

    fn found(chain: &[MemberId], least_chain: u32) -> ConfigurationCommand {
        ConfigurationCommand::Found { epoch: Epoch(1), chain: chain.to_vec(), start: None, least_chain }
    }

    fn founded() -> ConfigurationRecord {
        let mut record = ConfigurationRecord::default();
        assert_eq!(record.apply(found(&[member_id(1), member_id(2), member_id(3)], 2)), CommandResult::Done);
        record
    }

    #[test]
    fn founding_begins_epoch_1_on_empty_logs() {
        let record = founded();
        let configuration = record.configuration.unwrap();
        assert_eq!((configuration.epoch, configuration.start), (Epoch(1), None));
        assert_eq!((record.attempt, record.least_chain), (Attempt::default(), 2));
    }

    #[test]
    fn change_of_the_least_length_leaves_a_granted_attempt_valid() {
        let mut record = founded();
        record.apply(attempt(1, 1, 5));
        assert_eq!(record.apply(ConfigurationCommand::SetLeastChain(1)), CommandResult::Done);
        assert_eq!(record.apply(configure(1, 1, &[member_id(1)])), CommandResult::Done);
        assert_eq!(record.least_chain, 1);
    }

    #[test]
    fn second_founding_is_stale() {
        let mut record = founded();
        let before = record.clone();
        assert_eq!(record.apply(found(&[member_id(9)], 1)), CommandResult::Stale);
        assert_eq!(record, before);
    }

    #[test]
    fn recovered_chain_starts_at_its_epoch_and_log_end() {
        let recovered = |epoch, start| ConfigurationCommand::Found {
            epoch: Epoch(epoch),
            chain: vec![member_id(1)],
            start,
            least_chain: 1,
        };
        let mut record = ConfigurationRecord::default();
        let start = Some(Position::new(8, 41));
        assert_eq!(record.apply(recovered(9, start)), CommandResult::Done);
        let configuration = record.configuration.clone().unwrap();
        assert_eq!((configuration.epoch, configuration.start), (Epoch(9), start));
        record.apply(attempt(9, 1, 5));
        assert_eq!(record.apply(configure(9, 1, &[member_id(1), member_id(2)])), CommandResult::Done);
        for (epoch, start) in [(0, None), (7, start)] {
            assert_eq!(
                ConfigurationRecord::default().apply(recovered(epoch, start)),
                CommandResult::Stale,
                "epoch {epoch} {start:?}"
            );
        }
    }

    #[test]
    fn empty_chains_and_duplicate_disks_are_rejected() {
        let again = MemberId { incarnation: Incarnation(2), ..member_id(1) };
        for chain in [vec![], vec![member_id(1), member_id(2), again]] {
            assert_eq!(
                ConfigurationRecord::default().apply(found(&chain, 1)),
                CommandResult::Stale,
                "{chain:?} was founded"
            );
            let mut record = founded();
            record.apply(attempt(1, 1, 1));
            assert_eq!(record.apply(configure(1, 1, &chain)), CommandResult::Stale, "{chain:?} was configured");
        }
    }

    #[test]
    fn attempts_are_numbered_in_the_order_of_their_grants() {
        let mut record = founded();
        assert_eq!(record.apply(attempt(1, 1, 5)), CommandResult::Done);
        assert_eq!(record.apply(attempt(1, 2, 6)), CommandResult::Done);
        assert_eq!(record.attempt, Attempt { number: 2, by: (DiskId(2), 6) });
    }

    #[test]
    fn an_attempt_for_another_epoch_is_stale() {
        for epoch in [0, 2] {
            assert_eq!(founded().apply(attempt(epoch, 1, 1)), CommandResult::Stale, "epoch {epoch}");
        }
        assert_eq!(ConfigurationRecord::default().apply(attempt(0, 1, 1)), CommandResult::Stale);
    }

    #[test]
    fn granted_attempt_configures_the_next_epoch() {
        let mut record = founded();
        record.apply(attempt(1, 1, 5));
        assert_eq!(record.apply(configure(1, 1, &[member_id(2), member_id(3)])), CommandResult::Done);
        let configuration = record.configuration.clone().unwrap();
        let expected = Configuration {
            epoch: Epoch(2),
            chain: vec![member_id(2), member_id(3)],
            start: Some(Position::new(1, 7)),
        };
        assert_eq!(configuration, expected);
        assert_eq!((record.attempt, record.least_chain), (Attempt::default(), 2));
        assert_eq!(
            record.apply(configure(1, 1, &[member_id(3)])),
            CommandResult::Stale,
            "the same attempt configured twice"
        );
    }

    #[test]
    fn later_grant_makes_the_earlier_attempt_stale() {
        let mut record = founded();
        record.apply(attempt(1, 1, 5));
        record.apply(attempt(1, 2, 6));
        assert_eq!(record.apply(configure(1, 1, &[member_id(1)])), CommandResult::Stale);
        assert_eq!(record.apply(configure(1, 2, &[member_id(2)])), CommandResult::Done);
    }

    #[test]
    fn configuration_without_a_grant_is_stale() {
        assert_eq!(founded().apply(configure(1, 0, &[member_id(1)])), CommandResult::Stale);
    }

    #[test]
    fn member_log_must_end_at_the_start_or_within_the_epoch() {
        let at = |epoch, index| Some(Position::new(epoch, index));
        let later = Configuration { epoch: Epoch(4), chain: vec![member_id(1)], start: at(2, 5) };
        assert!([at(2, 5), at(4, 6), at(5, 9)].into_iter().all(|last| later.matches_log_end(last)));
        for last in [None, at(2, 4), at(2, 6), at(3, 6), at(1, 9)] {
            assert!(!later.matches_log_end(last), "{last:?} is taken for a true disk's");
        }
        let recovered = Configuration { start: at(4, 5), ..later };
        assert!(!recovered.matches_log_end(at(4, 4)) && recovered.matches_log_end(at(4, 6)));
        let founded = Configuration { epoch: Epoch(1), start: None, ..recovered };
        assert!(founded.matches_log_end(None) && founded.matches_log_end(at(1, 0)));
    }

    #[test]
    fn neighbours_match_by_incarnation_and_members_by_disk() {
        let configuration = founded().configuration.unwrap();
        assert_eq!(configuration.primary(), member_id(1));
        assert_eq!(
            (configuration.predecessor(member_id(1)), configuration.successor(member_id(1))),
            (None, Some(member_id(2)))
        );
        assert_eq!(
            (configuration.predecessor(member_id(3)), configuration.successor(member_id(3))),
            (Some(member_id(2)), None)
        );
        let again = MemberId { incarnation: Incarnation(2), ..member_id(2) };
        assert!(!configuration.chain.contains(&again));
        assert_eq!((configuration.predecessor(again), configuration.successor(again)), (None, None));
        assert_eq!(
            (configuration.member_id(DiskId(2)), configuration.member_id(DiskId(4))),
            (Some(member_id(2)), None)
        );
    }
}
