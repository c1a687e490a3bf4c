//! How the backup histories in one store are related, and which history a restore uses.
//!
//! After a restore, the old history ended before the new history began, so the new history is used. After a VM was
//! cloned, two histories run concurrently. The store can't distinguish the original from the clone, so the operator
//! must choose.

use std::fmt;

use replicator_terminal::utc;

use crate::{BackupError, Catalog, Goal, HistoryId, Moment, Store, label::Label};

/// A summary of a backup history: its label and its first and last states, derived from object names.
#[derive(Debug, Clone, Copy)]
pub struct Outline {
    pub history: HistoryId,
    pub(crate) label: Option<Label>,
    /// The state of the oldest complete base snapshot.
    pub(crate) first: Option<Moment>,
    /// The newest state that was stored, whether or not it can still be restored.
    last: Option<Moment>,
}

impl Outline {
    /// Lists the labels, the bases and the end of the log.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn read(store: &Store, history: HistoryId) -> Result<Self, BackupError> {
        let mut catalog = Catalog::without_log(store, history).await?;
        catalog.list_log(store, catalog.complete_bases().last().map_or(0, |base| base.index)).await?;
        Self::of(store, &catalog).await
    }

    /// Like [`Self::read`], but uses an existing `catalog`.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn of(store: &Store, catalog: &Catalog) -> Result<Self, BackupError> {
        let (history, first) = (catalog.history, catalog.complete_bases().first().map(|base| base.moment()));
        Ok(Self { history, label: Label::read(store, history).await?, first, last: catalog.last_moment() })
    }

    /// Returns the history that this one was restored, recovered or cloned from.
    #[must_use]
    pub fn parent(&self) -> Option<HistoryId> {
        self.label?.parent
    }

    /// Returns when the history began, in microseconds since 1970.
    #[must_use]
    pub fn began_us(&self) -> i64 {
        self.label.map(|label| label.began_us).or(self.first.or(self.last).map(|it| it.time_us)).unwrap_or(0)
    }

    /// Returns when the history's cluster was last seen running.
    pub(crate) fn seen_us(&self) -> i64 {
        self.last.map(|last| last.time_us).max(self.label.map(|label| label.written_us)).unwrap_or(0)
    }

    /// Whether the history's cluster was last seen running at or before `since_us`. The time of its last write doesn't
    /// tell, because the cluster may have been idle.
    #[must_use]
    pub fn is_expired(&self, since_us: i64) -> bool {
        self.seen_us() <= since_us
    }

    /// Returns the history to restore `goal` from. `None` if that is ambiguous, so that the operator must choose.
    #[must_use]
    pub fn choose(all: &[Self], goal: Goal) -> Option<&Self> {
        // Keep histories that have only a label: they may have lost their objects, and must not be silently replaced by
        // an older history.
        let mut candidates =
            Vec::from_iter(all.iter().filter(|outline| outline.last.is_some() || outline.label.is_some()));
        candidates.sort_by_key(|outline| outline.began_us());
        let (youngest, older) = candidates.split_last()?;
        if !older.iter().all(|other| youngest.is_related_to(other, all)) {
            return None;
        }
        let count = match goal {
            Goal::Newest => candidates.len(),
            Goal::Index(_) => return older.is_empty().then_some(youngest),
            Goal::Time(time_us) => {
                let begun = candidates.partition_point(|outline| outline.began_us() <= time_us).max(1);
                // A history's first base snapshot may have an earlier timestamp than its label's start time.
                let is_reached = candidates[..begun].iter().any(|it| it.last.is_some_and(|at| at.time_us >= time_us));
                let next = candidates.get(begun).and_then(|next| next.first);
                begun + usize::from(!is_reached && next.is_some_and(|first| first.time_us <= time_us))
            }
        };
        let (chosen, earlier) = candidates[..count].split_last()?;
        let is_settled = chosen.last.is_some() && chosen.label.is_some_and(|label| !label.is_disputed);
        earlier.iter().all(|other| is_settled && other.seen_us() <= chosen.began_us()).then_some(chosen)
    }

    /// Whether `other` descends from the same original cluster. An unlabelled history counts if a related history names
    /// it as parent.
    fn is_related_to(&self, other: &Self, all: &[Self]) -> bool {
        let Some(Label { root, .. }) = self.label else { return false };
        let mut family = all.iter().filter(|outline| outline.label.is_some_and(|label| label.root == root));
        other.history.lineage == root
            || other.history.cluster == self.history.cluster
            || family.any(|outline| outline.history == other.history || outline.parent() == Some(other.history))
    }
}

impl fmt::Display for Outline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first.and(self.last) {
            Some(last) => write!(f, "{} ends at {last}", self.history)?,
            None => write!(f, "{} has nothing to restore", self.history)?,
        }
        match self.parent() {
            Some(parent) => write!(f, "; it branched off {parent} at {}", utc(self.began_us())),
            None => Ok(()),
        }
    }
}

/// Checks that the configured encryption key matches `history`, by reading its newest intact label or base.
///
/// # Errors
/// [`BackupError::Key`] if the key doesn't match. Other errors if the store fails.
pub async fn check_key(store: &Store, history: HistoryId) -> Result<(), BackupError> {
    let label = Label::read(store, history).await?.map(|label| label.to_string());
    let bases = Catalog::without_log(store, history).await?.bases.into_keys().rev();
    for name in Vec::from_iter(label.into_iter().chain(bases.map(|base| base.last_part().to_string()))) {
        match store.get(history, name).await {
            Err(BackupError::Damaged(_)) => {}
            result => return result.map(drop),
        }
    }
    Ok(())
}
