//! A *label* is a backup history's metadata object: its origin, and when its cluster was last seen running.
//!
//! These fields are encoded in the object's name, so they are readable without the key, even in cold storage. The
//! content only serves to check the key. `follow` writes a new label at least daily, so a lifecycle rule never deletes
//! the last label.

use std::{fmt, time::Duration};

use replicator_types::Lineage;

use crate::{BackupError, HistoryId, Store};

/// Metadata of a backup history. Only the newest label counts. Times are from a node's clock, in microseconds since the
/// Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Label {
    pub(crate) written_us: i64,
    pub(crate) began_us: i64,
    /// The cluster's real lineage. A forked history has a different lineage in its folder name.
    pub(crate) lineage: Lineage,
    /// The cluster's original lineage, which all its restores, recoveries and clones share.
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

    /// Parses a label's object name. Returns `None` unless the name is in canonical form.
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

    /// Returns the label with its retention period set to `keep`.
    pub(crate) fn keeping(self, keep: Option<Duration>) -> Self {
        Self { keep_ms: keep.and_then(|keep| keep.as_millis().try_into().ok()), ..self }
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
