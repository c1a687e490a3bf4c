//! How the histories of one store relate to each other, and which one a restore means.
//!
//! After a restore, the old history has ended before the new one began, so the new one is meant. After a machine was
//! cloned, two histories go on side by side. Nothing in the store tells the original from the clone, so a person must.

use std::fmt;

use replicator_terminal::utc;

use crate::{BackupError, Catalog, Goal, HistoryId, Moment, Store, label::Label};

/// The beginning and the end of a history, by the names of its objects.
#[derive(Debug, Clone, Copy)]
pub struct Outline {
    pub history: HistoryId,
    pub(crate) label: Option<Label>,
    /// The state of the oldest whole base.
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

    /// Like [`Self::read`], for a history that is listed already.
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

    /// Returns the history that has the state at `goal`. None if that is for a person to say.
    #[must_use]
    pub fn choose(all: &[Self], goal: Goal) -> Option<&Self> {
        // A history with only a label may have lost its objects, so an older one is never taken in its place.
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
                // The log time of a history's first base may be earlier than its label.
                let is_reached = candidates[..begun].iter().any(|it| it.last.is_some_and(|at| at.time_us >= time_us));
                let next = candidates.get(begun).and_then(|next| next.first);
                begun + usize::from(!is_reached && next.is_some_and(|first| first.time_us <= time_us))
            }
        };
        let (chosen, earlier) = candidates[..count].split_last()?;
        let is_settled = chosen.last.is_some() && chosen.label.is_some_and(|label| !label.is_disputed);
        earlier.iter().all(|other| is_settled && other.seen_us() <= chosen.began_us()).then_some(chosen)
    }

    /// Whether `other` goes back to the same first cluster. One without a label does if a related history names it.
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

/// Checks that the store's key is the one that `history` was written with, by the newest objects that can be read.
///
/// # Errors
/// [`BackupError::Key`] if it isn't, or if the store fails.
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
