//! Reads and recreates the configuration group's log without running Raft, for disaster recovery.

use replicator_chain::{Configuration, ConfigurationCommand, ConfigurationRecord, MemberId};
use replicator_storage::{LogRecord, ReadLog};
use replicator_types::{Epoch, Position, codec};

use crate::{
    Member,
    majority::offline::{self as group_log, GroupHistory, GroupHistoryError},
};

/// The content of the configuration group's log.
#[derive(Debug, Default)]
pub struct ConfigurationHistory {
    /// The present and former members of the configuration group.
    pub group: GroupHistory,
    /// The configuration record after applying all entries, including any uncommitted entries.
    pub record: ConfigurationRecord,
    /// The highest epoch in any entry, or 0.
    pub epoch: Epoch,
    /// All configurations of the chain, in order. The last one may not have been committed.
    pub configurations: Vec<Configuration>,
}

/// Reads the whole log of the configuration group.
pub fn read<L: ReadLog + ?Sized>(log: &L) -> Result<ConfigurationHistory, GroupHistoryError> {
    let (mut record, mut greatest) = (ConfigurationRecord::default(), Epoch(0));
    let mut configurations: Vec<Configuration> = Vec::new();
    let group = group_log::read(log, Vec::new(), |_, entry| {
        let command = codec::decode(entry)?;
        greatest = greatest.max(match &command {
            ConfigurationCommand::Found { epoch, .. } | ConfigurationCommand::Attempt { epoch, .. } => *epoch,
            ConfigurationCommand::Configure { epoch, .. } => epoch.next(),
            ConfigurationCommand::SetLeastChain(_) => Epoch(0),
        });
        record.apply(command);
        let known = configurations.last().map(|last| last.epoch);
        configurations.extend(record.configuration.clone().filter(|now| Some(now.epoch) != known));
        Ok(())
    })?;
    Ok(ConfigurationHistory { group, record, epoch: greatest, configurations })
}

/// Returns the whole log of a new configuration group in Raft term `term`. `own` is the only voter and, as `member_id`,
/// the only chain member. `places` are the other nodes, as non-voters. The chain's new `epoch` begins at `start`, the
/// end of the application log.
#[must_use]
pub fn founding(
    own: &Member,
    places: &[Member],
    member_id: MemberId,
    term: Epoch,
    (epoch, start): (Epoch, Position),
    least_chain: u32,
) -> Vec<LogRecord> {
    let found = ConfigurationCommand::Found { epoch, chain: vec![member_id], start: Some(start), least_chain };
    group_log::takeover_entries(own, places, None, term, &[codec::encode(&found)])
}
