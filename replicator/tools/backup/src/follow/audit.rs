//! A background task that keeps checking the backup store against the cluster's record of that store.
//!
//! Providers charge per page of a listing. So the task caches a [`Catalog`], and usually relists only the newest log
//! pieces. The whole store is listed every `1 + objects / PAGE` rounds.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use replicator_node::backup_stores::{Consent, FaultKind, Terms};
use tokio::{sync::watch, task::JoinSet, time::Instant};

use super::{
    IDLE_PERIOD, Job, Offers, Tail,
    choosing::is_empty,
    comparing::{Intrusion, Likeness, find_intrusion},
    early_bases::join_early_bases,
    losses::find_loss,
    pruning::before,
};
use crate::{
    BackupError, Catalog, HistoryId,
    label::Label,
    names::{BaseName, Gap, ObjectName, PieceName},
};

/// Interval between audit rounds. A bucket without new uploads is listed only every [`IDLE_PERIOD`].
const PERIOD: Duration = Duration::from_secs(10);
/// Number of objects per page of an S3 listing.
const PAGE: usize = 1_000;
/// Maximum interval between listings of all log pieces since the newest base snapshot.
const SINCE_BASE_PERIOD: Duration = Duration::from_mins(10);

/// The reason why the backup must stop appending to the stored log.
pub(super) enum Doubt {
    /// Objects were lost, so the state at the end of the stored log can't be restored.
    Lost,
    /// The stored log has diverged from the cluster's log.
    Forked,
}

/// Handle of the background task that audits the store. Dropping it aborts the task.
pub(super) struct Audit {
    progress: watch::Sender<Progress>,
    task: JoinSet<Doubt>,
}

#[derive(Clone)]
struct Progress {
    offers: Offers,
    tail: Tail,
    /// Log pieces that this process has uploaded, and that no audit round has covered yet.
    written: BTreeSet<PieceName>,
}

impl Audit {
    /// Starts the audit task. `bases` are the base snapshots that existed when the stored log was last compared with
    /// the cluster's.
    pub(super) fn start(job: Arc<Job>, offers: &Offers, tail: &Tail, label: Label, bases: Vec<BaseName>) -> Self {
        let progress = watch::Sender::new(Progress { offers: offers.clone(), tail: tail.clone(), written: [].into() });
        let auditor = Auditor {
            job,
            progress: progress.clone(),
            catalog: Catalog::empty(tail.history),
            label,
            compared_until: tail.end.log_index,
            compared_bases: bases,
            others: BTreeSet::new(),
            rounds_until_whole: 0,
            since_base_at: Instant::now(),
        };
        Self { progress, task: JoinSet::from_iter([auditor.run()]) }
    }

    /// Passes the replicas' latest responses and the end of the stored log to the audit task. `written` is the piece
    /// just uploaded, if any.
    pub(super) fn update(&self, offers: &Offers, tail: &Tail, written: Option<PieceName>) {
        self.progress.send_modify(|progress| {
            (progress.offers, progress.tail) = (offers.clone(), tail.clone());
            progress.written.extend(written);
        });
    }

    pub(super) fn doubt(&mut self) -> Option<Doubt> {
        self.task.try_join_next().map(|ended| ended.unwrap_or(Doubt::Lost))
    }
}

struct Auditor {
    job: Arc<Job>,
    progress: watch::Sender<Progress>,
    catalog: Catalog,
    /// The history's newest label.
    label: Label,
    /// Log pieces that end at or before this index have been checked against the cluster's log.
    compared_until: u64,
    compared_bases: Vec<BaseName>,
    /// The other histories that the store had in the last round.
    others: BTreeSet<HistoryId>,
    /// Number of audit rounds until the next full listing of the log.
    rounds_until_whole: usize,
    /// When the log pieces since the newest base snapshot were last listed.
    since_base_at: Instant,
}

impl Auditor {
    async fn run(mut self) -> Doubt {
        let (job, mut progress) = (self.job.clone(), self.progress.subscribe());
        loop {
            let (terms, began) = (job.ledger.terms(), Instant::now());
            match self.round(&terms).await {
                Ok(Some(doubt)) => return doubt,
                Ok(None) => job.ledger.resolve(FaultKind::Audit),
                Err(error) => job.ledger.raise(FaultKind::Audit, &format!("can't check the store: {error:#}"), None),
            }
            loop {
                job.ledger.wait(PERIOD, &terms).await;
                let has_uploads = !progress.borrow_and_update().written.is_empty();
                let has_news = has_uploads || job.ledger.terms() != terms || !job.ledger.record().faults.is_empty();
                if has_news || job.store.is_folder() || began.elapsed() >= IDLE_PERIOD {
                    break;
                }
            }
            // A round may write a label, which attests that the cluster is alive. So wait for a fresh poll first.
            let _ = progress.changed().await;
        }
    }

    async fn round(&mut self, terms: &Terms) -> anyhow::Result<Option<Doubt>> {
        let (Progress { offers, tail, .. }, job) = (self.progress.borrow().clone(), self.job.clone());
        let (end, remembered) = (tail.end.log_index, job.ledger.last_stored().unwrap_or(tail.end));
        if tail.anchor.compare(&offers, end, tail.digest).await?.decided(end)? == Likeness::Other {
            return Ok(Some(Doubt::Forked));
        }
        self.list(&tail).await?;
        let (bases, written) = (self.catalog.finished_bases(), self.progress.borrow().written.clone());
        let new_bases = Vec::from_iter(bases.iter().copied().filter(|base| !self.compared_bases.contains(base)));
        let pieces = self.catalog.pieces_within(self.compared_until, u64::MAX).map(|(piece, _)| piece);
        let emptied = self.catalog.empty_pieces.iter().copied().filter(|piece| piece.last > self.compared_until);
        let pieces = Vec::from_iter(pieces.chain(emptied).filter(|piece| !written.contains(piece)));
        let junk = match find_intrusion(&job.store, tail.history, &offers, &new_bases, &pieces).await? {
            Some(Intrusion::Fork) => return Ok(Some(Doubt::Forked)),
            Some(Intrusion::Junk(fault)) => Some(fault),
            None => None,
        };
        if junk.is_none() {
            self.compared_bases = bases;
        }
        self.compared_until = end;
        self.progress.send_modify(|progress| progress.written.retain(|piece| piece.last > end));

        join_early_bases(&job, &mut self.catalog, &offers, terms.first_index.unwrap_or(0)).await?;
        let spans = self.catalog.spans();
        // During this round, the stored log may have grown, and its previous end may have been pruned.
        let (has_end, first_index) = (spans.iter().any(|span| span.includes(end)), self.catalog.first_index());
        if !has_end && !(end + 1..=self.progress.borrow().tail.end.log_index).contains(&first_index) {
            return Ok(Some(Doubt::Lost));
        }
        let gaps = spans.windows(2).filter(|pair| pair[0].last.log_index + 1 < pair[1].first.log_index).count();
        job.ledger.record_beginning(spans[0].first, gaps as u32);
        self.store_accepted_holes(terms).await?;
        match find_loss(&self.catalog, &spans, terms, remembered, offers.now_us()) {
            Some((message, consent)) => job.ledger.raise(FaultKind::Loss, &message, consent),
            None => {
                job.ledger.resolve(FaultKind::Loss);
                job.ledger.begin_at(tail.history, first_index);
            }
        }
        self.check_others(terms, &offers, junk).await?;
        Ok(None)
    }

    /// Writes a gap marker for each data loss that the operator has accepted, so that `backup list` and `backup verify`
    /// stop reporting it.
    async fn store_accepted_holes(&mut self, terms: &Terms) -> Result<(), BackupError> {
        for &(first, last) in &terms.accepted_holes {
            self.job.store.put(self.catalog.history, ObjectName::Gap(Gap { first, last }), &[]).await?;
            self.catalog.gaps.insert(Gap { first, last });
            self.job.ledger.amend(|terms| terms.accepted_holes.retain(|hole| *hole != (first, last)));
        }
        Ok(())
    }

    /// Brings the catalog up to date.
    async fn list(&mut self, tail: &Tail) -> Result<(), BackupError> {
        let mut from = self.compared_until;
        if self.since_base_at.elapsed() >= SINCE_BASE_PERIOD {
            from = from.min(tail.base.name.index);
        }
        // If the listing fails, the catalog is incomplete, so the next round lists everything.
        let rounds_left = std::mem::take(&mut self.rounds_until_whole).checked_sub(1);
        let from = if rounds_left.is_some() { from } else { from.min(self.catalog.first_index()) };
        self.catalog.refresh(&self.job.store, from).await?;
        self.rounds_until_whole = rounds_left.unwrap_or(self.catalog.object_count() / PAGE);
        if from <= tail.base.name.index {
            self.since_base_at = Instant::now();
        }
        Ok(())
    }

    /// Raises a fault for histories in the store that the operator hasn't accepted, or else for the invalid object
    /// `junk`. Then refreshes the label if needed.
    async fn check_others(&mut self, terms: &Terms, offers: &Offers, junk: Option<String>) -> Result<(), BackupError> {
        let (Job { store, ledger, .. }, own) = (&*self.job, self.catalog.history);
        let others = BTreeSet::from_iter(store.histories().await?.into_iter().filter(|other| *other != own));
        let mut foreign = BTreeSet::new();
        for &other in &others {
            if !terms.other_histories.contains(&other.to_string()) && !is_empty(store, other).await? {
                foreign.insert(other.to_string());
            }
        }
        match junk {
            _ if !foreign.is_empty() => {
                let message = format!(
                    "this cluster writes {own}, and the store also has {}, from another cluster or a copy of this one. \
                     If a clone runs, give it another store. Then run `replicator backup accept` at the real cluster",
                    Vec::from_iter(foreign.clone()).join(", ")
                );
                ledger.raise(FaultKind::Foreign, &message, Some(Consent::Histories(foreign.clone())));
            }
            Some(junk) => ledger.raise(FaultKind::Foreign, &format!("{junk}; delete that object"), None),
            None => ledger.resolve(FaultKind::Foreign),
        }
        // When a new history appears, write a fresh label, so that a restore can tell that this history is still alive
        // even without writes.
        let label = Label { is_disputed: !foreign.is_empty(), root: offers.root(), ..self.label }.keeping(terms.keep);
        self.relabel(label, offers, !others.is_subset(&self.others)).await?;
        self.others = others;
        Ok(())
    }

    /// Writes `label` if `is_due`, or if the stored label differs or is old.
    async fn relabel(&mut self, label: Label, offers: &Offers, is_due: bool) -> Result<(), BackupError> {
        let period = (label.keep() / 4).clamp(IDLE_PERIOD, Duration::from_hours(24));
        if is_due || label != self.label || label.written_us < before(offers.now_us(), period) {
            let label = Label { written_us: offers.now_us().max(label.written_us.saturating_add(1)), ..label };
            self.job.store.put(self.catalog.history, label, &[]).await?;
            self.label = label;
        }
        Ok(())
    }
}
