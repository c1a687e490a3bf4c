//! The label of a history: where it comes from, and when its cluster was last seen running.
//!
//! A label's name says all that, so it can be read without a key, and when it is archived. Its content lists the
//! cluster's stores. `follow` writes a new label at least daily, so a lifecycle rule never takes the last one.

use std::{fmt, time::Duration};

use replicator_node::backup_stores::StoreHistories;
use replicator_types::{Lineage, codec};

use crate::{BackupError, HistoryId, Store};

/// The newest of a history's labels describes it. Times are by a node's clock, in microseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Label {
    pub(crate) written_us: i64,
    pub(crate) began_us: i64,
    /// The cluster's lineage. The folder of a fork has another one in its name.
    pub(crate) lineage: Lineage,
    /// The first lineage of the cluster's state, which all its restores, recoveries and clones have in common.
    pub(crate) root: Lineage,
    /// The writer's `--keep` in milliseconds. None if it keeps everything.
    pub(crate) keep_ms: Option<u64>,
    /// Whether the store has another history that the cluster's operator hasn't accepted.
    pub(crate) is_disputed: bool,
    pub(crate) parent: Option<HistoryId>,
}

impl Label {
    /// Returns the newest label of a history. Release 0.6 wrote none.
    pub(crate) async fn read(store: &Store, history: HistoryId) -> Result<Option<Self>, BackupError> {
        let mut newest = None;
        store.list(history, "label", 0, |listed| newest = newest.max(Self::parse(&listed.name))).await?;
        Ok(newest)
    }

    /// Returns None for any name that this program wouldn't write.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let fields = Vec::from_iter(name.strip_prefix("label/")?.splitn(7, '-'));
        let [written, began, lineage, root, keep, standing, parent] = fields[..] else { return None };
        let label = Self {
            written_us: written.parse().ok()?,
            began_us: began.parse().ok()?,
            lineage: lineage.parse().ok()?,
            root: root.parse().ok()?,
            keep_ms: keep.parse().ok(),
            is_disputed: standing == "disputed",
            parent: HistoryId::parse(parent),
        };
        (label.to_string() == name).then_some(label)
    }

    /// Returns the writer's `--keep`, which is [`Duration::MAX`] if it keeps everything.
    pub(crate) fn keep(self) -> Duration {
        self.keep_ms.map_or(Duration::MAX, Duration::from_millis)
    }

    /// Returns the label with the `--keep` that is in force, if one is.
    pub(crate) fn keeping(self, keep: Option<Duration>) -> Self {
        Self { keep_ms: keep.and_then(|keep| keep.as_millis().try_into().ok()), ..self }
    }
}

/// Returns the stores that the cluster of `history` had last. Empty if the newest label is missing or can't be read.
///
/// # Errors
/// If the store fails.
pub async fn read_stores(store: &Store, history: HistoryId) -> Result<StoreHistories, BackupError> {
    let Some(label) = Label::read(store, history).await? else { return Ok(StoreHistories::default()) };
    match store.get(history, label).await {
        Err(BackupError::Damaged(_)) => Ok(StoreHistories::default()),
        content => Ok(codec::decode(&content?).unwrap_or_default()),
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { written_us, began_us, lineage, root, .. } = self;
        let keep = self.keep_ms.map_or("all".to_owned(), |ms| ms.to_string());
        let standing = if self.is_disputed { "disputed" } else { "settled" };
        let parent = self.parent.map_or("none".to_owned(), |parent| parent.to_string());
        write!(f, "label/{written_us:020}-{began_us}-{lineage}-{root}-{keep}-{standing}-{parent}")
    }
}
