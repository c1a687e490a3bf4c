//! Summarises a stopped node's data directory, and the writes that a recovery from it may lose.

use std::collections::BTreeSet;

use replicator_replication::Member;
use replicator_storage::Meta;
use replicator_types::{ClusterId, DiskId, Epoch, Lineage, LogIndex, Position};

use super::Findings;
use crate::backup_stores::{BackupStores, StoreRecord};
use crate::config::Mode;

/// The facts about a stopped node's data directory that an operator needs before a recovery.
#[derive(Debug, Clone)]
pub struct FolderSummary {
    pub node: String,
    pub disk: DiskId,
    pub cluster: Option<ClusterId>,
    pub lineage: Lineage,
    pub mode: Mode,
    /// The last position in the application log, or the position of an image that the log doesn't reach.
    pub last: Position,
    /// The highest index known to be committed: the maximum of `peers_durable` and the start of the chain's epoch.
    pub committed: Option<LogIndex>,
    /// The highest log index that any peer has reported to this node as committed and durable.
    pub peers_durable: Option<LogIndex>,
    /// This replica's entry in the stored membership. `None` if it isn't a member.
    pub own: Option<Member>,
    /// All other replicas in the stored membership. The operator must confirm that each of them is lost.
    pub others: Vec<Member>,
    /// In chain mode, the last stored configuration of the chain.
    pub chain: Option<KnownChain>,
    /// Describes the entries that may be lost, and those that are kept although they may never have been acknowledged.
    pub losses: Vec<String>,
    /// The name of each backup store that the node remembers, and the history there that has this directory's log. A
    /// name is empty if a backup is expected in an unknown store.
    pub backup_stores: Vec<(String, String)>,
}

/// The last chain configuration stored in a stopped node's data directory.
#[derive(Debug, Clone)]
pub struct KnownChain {
    pub epoch: Epoch,
    /// The members' names, from primary to tail.
    pub members: Vec<String>,
    /// The log position at which the epoch began.
    pub start: Option<Position>,
    /// True if the configuration includes this replica, in its current or an earlier incarnation.
    pub holds: bool,
}

impl FolderSummary {
    pub(super) fn of(meta: &Meta, found: &Findings, stores: &BackupStores) -> Self {
        let peers_durable = meta.peers_durable();
        let record = found.chain.as_ref().and_then(|(book, _)| book.record.configuration.as_ref());
        let start = record.and_then(|now| now.start).map(|start| start.index);
        let chain = record.map(|now| KnownChain {
            epoch: now.epoch,
            members: now.chain.iter().map(|life| found.name(life.disk)).collect(),
            start: now.start,
            holds: now.member_id(meta.disk).is_some(),
        });
        let mut account = Self {
            node: meta.node.clone(),
            disk: meta.disk,
            cluster: meta.cluster.map(|(cluster, _)| cluster),
            lineage: meta.cluster.map(|(_, lineage)| lineage).or(found.lineages.last().copied()).unwrap_or_default(),
            mode: if found.chain.is_some() { Mode::Chain } else { Mode::Majority },
            last: found.last,
            committed: peers_durable.max(start),
            peers_durable,
            own: found.group.members.iter().find(|member| member.disk == meta.disk).cloned(),
            others: found.others.clone(),
            chain,
            losses: Vec::new(),
            backup_stores: Vec::new(),
        };
        for StoreRecord { name, terms, .. } in stores.expected().map(|store| &store.record) {
            // `backup follow` names a new history after the lineage, unless that name is taken.
            let known = terms.history.clone().filter(|(_, lineage)| *lineage == account.lineage);
            let history = known.map_or(account.lineage.to_string(), |(history, _)| history);
            account.backup_stores.push((name.clone(), history));
        }
        account.losses = account.describe_losses();
        account
    }

    /// Compares the node names that the operator has declared `dead` with the other members. Returns (names in `dead`
    /// that aren't other members, other members missing from `dead`).
    #[must_use]
    pub fn unattested(&self, dead: &[String]) -> (Vec<String>, Vec<String>) {
        let is_other = |name: &String| self.others.iter().any(|member| member.node == **name);
        let strangers = dead.iter().filter(|name| !is_other(name)).cloned().collect();
        let mut missing: Vec<String> = self.others.iter().map(|member| member.node.clone()).collect();
        missing.retain(|name| !dead.contains(name));
        missing.sort();
        missing.dedup();
        (strangers, missing)
    }

    /// Builds the messages for `losses`.
    fn describe_losses(&self) -> Vec<String> {
        let names: BTreeSet<&str> = self.others.iter().map(|member| member.node.as_str()).collect();
        let others = names.into_iter().collect::<Vec<_>>().join(", ");
        let end = self.last.index;
        let mut losses = Vec::new();
        if let Some(committed) = self.committed.filter(|committed| *committed > end) {
            losses.push(format!(
                "entries {} to {committed} are lost: they were committed, and this disk doesn't have them",
                end.next()
            ));
        }
        losses.push(match (&self.chain, self.mode) {
            (Some(chain), _) => self.of_chain(chain),
            (None, Mode::Chain) => format!(
                "this data directory knows of no chain: whatever {others} acknowledged and this log doesn't hold is lost"
            ),
            (None, Mode::Majority) if !self.others.iter().any(|member| member.voter) => {
                "this disk is the only voter that it knows of: it holds everything that was acknowledged, unless others were made voters since".to_owned()
            }
            (None, Mode::Majority) => format!(
                "entries after {end} that a majority of the members ({others} and this one) acknowledged without this disk are lost, \
                 if there were any: one disk can't know"
            ),
        });
        let kept = self.committed.is_none_or(|committed| committed < end);
        if kept && !self.others.is_empty() {
            let from = self.committed.map_or(LogIndex(0), LogIndex::next);
            let instead = match self.mode {
                Mode::Majority => "; if a majority acknowledged other entries in their place, those are lost",
                Mode::Chain => "",
            };
            losses.push(format!(
                "entries {from} to {end} are kept, and the recovery commits them: this disk doesn't know which of them were acknowledged{instead}"
            ));
        }
        losses
    }

    fn of_chain(&self, chain: &KnownChain) -> String {
        let (epoch, names, end) = (chain.epoch, chain.members.join(", "), self.last.index);
        match chain.holds {
            true if chain.start > Some(self.last) => format!(
                "this disk was a member of epoch {epoch}, and has lost what it had confirmed: what {names} acknowledged after entry {end} is lost"
            ),
            true => format!(
                "this disk was a member of epoch {epoch}, the last that it knows: it holds everything that was acknowledged in it and before; \
                 what a later epoch without this disk acknowledged is lost, if there was one"
            ),
            false => format!(
                "entries after {end} that {names} (epoch {epoch}), or any later epoch, acknowledged are lost, if there were any: this disk was not in \
                 epoch {epoch}"
            ),
        }
    }
}
