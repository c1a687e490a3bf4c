//! A background task that enforces the `--keep` retention period. It runs even while uploads fail, which may free
//! space.
//!
//! A `--keep` that looks like a mistake deletes nothing until confirmed. In the cluster's own history, states older
//! than `--keep` are deleted. A related history is deleted as a whole once it has been inactive for that long.
//! Histories of unrelated clusters stay.

use std::{str::FromStr, sync::Arc, time::Duration};

use replicator_node::backup_stores::{Consent, FaultKind, Terms};
use replicator_terminal::{DURATION_RULES, duration, utc};

use super::{Job, Offers, PERIOD};
use crate::{
    BackupError, Catalog, HistoryId, Outline,
    label::Label,
    names::BaseName,
    prune::{delete_history, prune},
};

/// Minimum inactivity before a history that ran concurrently with this cluster's is deleted. A live history's labels
/// may be two minutes apart.
const RIVAL_INACTIVITY_MIN: Duration = Duration::from_mins(5);

/// The retention period: how far back states stay restorable.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Keep {
    #[default]
    Everything,
    For(Duration),
    /// A value with the unit `m`, which means minutes in our other settings, but months in restic and Borg.
    Ambiguous(String),
}

impl FromStr for Keep {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // The parser's own error has an example with a bare `m`, which is ambiguous here.
        let time = duration(text)
            .map_err(|_| format!("expected a time such as 90min, 12h, 14d or 8w; a month is 30d, {DURATION_RULES}"))?;
        let has_bare_m = text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "m");
        Ok(if has_bare_m { Self::Ambiguous(text.trim().to_owned()) } else { Self::For(time) })
    }
}

impl Keep {
    /// Returns the retention period as stored in [`Terms::keep`]. `None` if it is ambiguous.
    #[must_use]
    pub const fn time(&self) -> Option<Duration> {
        match self {
            Self::Everything => Some(Duration::MAX),
            Self::For(time) => Some(*time),
            Self::Ambiguous(_) => None,
        }
    }
}

/// Returns `time_us - age` in microseconds, saturating.
#[must_use]
pub fn before(time_us: i64, age: Duration) -> i64 {
    time_us.saturating_sub(age.as_micros().try_into().unwrap_or(i64::MAX))
}

/// Periodically prunes `history` and expired related histories. Returns immediately if `--keep` sets no valid limit.
pub(super) async fn keep_pruning(job: Arc<Job>, offers: Offers, history: HistoryId, label: Label) {
    let ledger = &job.ledger;
    let keep = match &job.settings.keep {
        Keep::For(keep) => *keep,
        Keep::Everything => {
            ledger.amend(|terms| terms.keep = Some(Duration::MAX));
            return [FaultKind::Keep, FaultKind::Prune].into_iter().for_each(|kind| ledger.resolve(kind));
        }
        Keep::Ambiguous(text) => {
            let advice = "Write 30d for a month, or 1min for a minute";
            let message = format!("nothing is pruned, as the m of --keep {text} may mean minutes or months. {advice}");
            ledger.resolve(FaultKind::Prune);
            return ledger.raise(FaultKind::Keep, &message, None);
        }
    };
    let mut pruner = Pruner { job: &job, offers, history, label, keep, is_in_force: false, sweeps_log: true };
    loop {
        let (terms, mut period) = (ledger.terms(), (keep / 4).clamp(PERIOD, Duration::from_hours(1)));
        match pruner.round(&terms).await {
            Ok(()) => ledger.resolve(FaultKind::Prune),
            Err(error) => {
                ledger.raise(FaultKind::Prune, &format!("pruning is put off: {error}"), None);
                if matches!(error, BackupError::Unavailable(_)) {
                    period = period.min(Duration::from_mins(5));
                }
                pruner.sweeps_log = true;
            }
        }
        ledger.wait(period, &terms).await;
    }
}

struct Pruner<'a> {
    job: &'a Job,
    offers: Offers,
    history: HistoryId,
    label: Label,
    keep: Duration,
    /// Whether this pruner has recorded `keep` in the store's [`Terms`].
    is_in_force: bool,
    /// Whether an interrupted prune may have left expired log pieces behind.
    sweeps_log: bool,
}

impl Pruner<'_> {
    async fn round(&mut self, terms: &Terms) -> Result<(), BackupError> {
        let Job { store, ledger, settings, environment } = self.job;
        // Take the earlier of this computer's and a node's time, so that one wrong clock deletes nothing early.
        let now_us = environment.clock.now_us().min(self.offers.now_us());
        let (since_us, relatives) = (before(now_us, self.keep), self.list_relatives(terms).await?);
        let catalog = Catalog::without_log(store, self.history).await?;
        // Without a base snapshot, the store's disk may be unmounted, so don't draw conclusions.
        let Some(newest) = catalog.complete_bases().pop() else { return Ok(()) };
        let bases = catalog.finished_bases();
        let oldest_us = relatives.iter().filter_map(|it| Some(it.first?.time_us)).fold(bases[0].time_us, i64::min);
        let kept_longer = relatives.iter().find(|other| other.label.is_some_and(|label| label.keep() > self.keep));
        let given_up = if oldest_us < before(since_us, self.keep) {
            Some(format!("most of the store: the times from {} to {}", utc(oldest_us), utc(since_us)))
        } else {
            kept_longer.map(|other| format!("the history {} earlier than its own --keep", other.history))
        };
        if let Some(what) = given_up.filter(|_| self.keep < terms.keep.unwrap_or(Duration::MAX)) {
            let advice = "Correct it, or confirm it with `replicator backup accept`";
            let message = format!("nothing is pruned, as the new --keep would give up {what}. {advice}");
            ledger.raise(FaultKind::Keep, &message, Some(Consent::Keep(self.keep)));
            return Ok(());
        }
        // Record `keep` only once, so that of two processes with different values, the later process wins.
        if !std::mem::replace(&mut self.is_in_force, true) {
            ledger.amend(|terms| terms.keep = Some(self.keep));
        }
        ledger.resolve(FaultKind::Keep);
        let sweeps_log = std::mem::take(&mut self.sweeps_log);
        if !settings.prunes {
            return Ok(());
        }
        if let Some(first) = prune(store, self.history, since_us, sweeps_log).await? {
            ledger.note(&format!("pruned: the backup now begins at {first}"));
            ledger.begin_at(self.history, first.log_index);
        }
        let ended = relatives.iter().filter(|other| self.is_over(other, &relatives, now_us));
        self.delete_histories(ended.map(|other| other.history).collect(), newest).await
    }

    /// Deletes `histories`, but only if the cluster's own history has no loss or foreign-writer fault, and its `newest`
    /// base is intact.
    async fn delete_histories(&self, histories: Vec<HistoryId>, newest: BaseName) -> Result<(), BackupError> {
        let Job { store, ledger, .. } = self.job;
        if histories.is_empty() || ledger.has_fault(FaultKind::Loss) || ledger.has_fault(FaultKind::Foreign) {
            return Ok(());
        }
        newest.check(store, self.history).await?;
        for history in histories {
            delete_history(store, history).await?;
            ledger.note(&format!("pruned: the earlier history {history} is deleted"));
            ledger.amend(|terms| _ = terms.other_histories.remove(&history.to_string()));
        }
        Ok(())
    }

    /// Lists the store's other histories that the operator has accepted, and that descend from the same original
    /// cluster.
    async fn list_relatives(&self, terms: &Terms) -> Result<Vec<Outline>, BackupError> {
        let (store, mut relatives) = (&self.job.store, Vec::new());
        for other in store.histories().await? {
            if other == self.history || !terms.other_histories.contains(&other.to_string()) {
                continue;
            }
            if self.offers.is_related_to(other, Label::read(store, other).await?) {
                relatives.push(Outline::read(store, other).await?);
            } else if !self.is_in_force {
                self.job.ledger.note(&format!("--keep leaves {other} alone, as it may be another cluster's backup"));
            }
        }
        Ok(relatives)
    }

    /// Whether the history `other` may be deleted: it has [expired](Outline::is_expired), and a grace period is over.
    fn is_over(&self, other: &Outline, relatives: &[Outline], now_us: i64) -> bool {
        if other.seen_us() > self.label.began_us {
            // `other` ran concurrently, and this cluster may be the clone. So honour the `--keep` of `other` too.
            let its_keep = other.label.map_or(Duration::MAX, Label::keep);
            return other.is_expired(before(now_us, self.keep.max(its_keep).max(RIVAL_INACTIVITY_MIN)));
        }
        // Wait for `--keep` after the last restore of `other`, which may have happened late or picked the wrong point
        // in time. `other` has expired by then, because it ended before that restore.
        let labels = relatives.iter().filter_map(|relative| relative.label).chain([self.label]);
        let heirs = labels.filter(|label| label.parent == Some(other.history) && label.began_us >= other.seen_us());
        heirs.map(|heir| heir.began_us).max().unwrap_or(self.label.began_us) <= before(now_us, self.keep)
    }
}
