//! Keeps comparing the store with what the cluster remembers of it, in a task beside the uploads.
//!
//! Providers charge for each page of a listing. So the task keeps a [`Catalog`], and mostly lists only the newest pieces
//! again. A store of up to 1,000 objects is listed whole each time, and a larger one as much more rarely as it is larger.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use replicator_node::backup_stores::{Consent, FaultKind, Terms};
use tokio::{sync::watch, task::JoinSet, time::Instant};

use super::{
    IDLE_PERIOD, Job, Offers, Tail,
    choosing::is_empty,
    comparing::{Intrusion, Likeness, find_intrusion},
    pruning::before,
};
use crate::{
    BackupError, Catalog, HistoryId, Moment, Span,
    label::Label,
    names::{BaseName, PieceName},
};

/// The time between two rounds. A bucket without new uploads is listed only after [`IDLE_PERIOD`].
const PERIOD: Duration = Duration::from_secs(10);
/// How many objects one page of a listing has.
const PAGE: usize = 1_000;
/// How often the pieces since the newest base are listed, at least.
const SINCE_BASE_PERIOD: Duration = Duration::from_mins(10);

/// Why the follower must not go on at its tail.
pub(super) enum Doubt {
    /// The store can't restore the tail's state.
    Lost,
    /// The history has entries that the cluster doesn't.
    Forked,
}

/// The follower's side of the audit. Dropping it ends the task.
pub(super) struct Audit {
    progress: watch::Sender<Progress>,
    task: JoinSet<Doubt>,
}

#[derive(Clone)]
struct Progress {
    offers: Offers,
    tail: Tail,
    /// The follower's own pieces that no round has passed yet.
    written: BTreeSet<PieceName>,
}

impl Audit {
    /// Starts the task. `bases` were in the store when the history's end was compared with the cluster.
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

    /// Tells the task that the cluster runs, and how far the store is. `written` is the piece that was just uploaded.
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
    /// The pieces that end at this index or earlier are known to be the cluster's.
    compared_until: u64,
    compared_bases: Vec<BaseName>,
    /// The other histories that the store had in the last round.
    others: BTreeSet<HistoryId>,
    /// After how many rounds the whole log is listed again.
    rounds_until_whole: usize,
    /// When the pieces since the newest base were last listed.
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
            // A label says that the cluster runs, so each round waits for a fresh answer.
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
        let (bases, written) = (self.catalog.complete_bases(), self.progress.borrow().written.clone());
        let new_bases = Vec::from_iter(bases.iter().copied().filter(|base| !self.compared_bases.contains(base)));
        let pieces = self.catalog.pieces_within(self.compared_until, u64::MAX).map(|(piece, _)| piece);
        let pieces = Vec::from_iter(pieces.filter(|piece| !written.contains(piece)));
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

        self.catalog.forget_empty_pieces();
        let spans = self.catalog.spans();
        // Meanwhile, the tail may have moved on, and its old place may have been pruned.
        let (has_end, first_index) = (spans.iter().any(|span| span.includes(end)), self.catalog.first_index());
        if !has_end && !(end + 1..=self.progress.borrow().tail.end.log_index).contains(&first_index) {
            return Ok(Some(Doubt::Lost));
        }
        let gaps = spans.windows(2).filter(|pair| pair[0].last.log_index + 1 < pair[1].first.log_index).count();
        job.ledger.record_beginning(spans[0].first, gaps as u32);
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

    /// Brings the catalog up to date.
    async fn list(&mut self, tail: &Tail) -> Result<(), BackupError> {
        let mut from = self.compared_until;
        if self.since_base_at.elapsed() >= SINCE_BASE_PERIOD {
            from = from.min(tail.base.index);
        }
        // If the listing fails, the catalog is incomplete, so the next round lists everything.
        let rounds_left = std::mem::take(&mut self.rounds_until_whole).checked_sub(1);
        let from = if rounds_left.is_some() { from } else { from.min(self.catalog.first_index()) };
        self.catalog.refresh(&self.job.store, from).await?;
        self.rounds_until_whole = rounds_left.unwrap_or(self.catalog.object_count() / PAGE);
        if from <= tail.base.index {
            self.since_base_at = Instant::now();
        }
        Ok(())
    }

    /// Reports `junk` and the histories that the terms don't allow, and writes a label if one is due.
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
        let keep_ms = terms.keep.and_then(|keep| keep.as_millis().try_into().ok());
        let label = Label { keep_ms, is_disputed: !foreign.is_empty(), root: offers.root(), ..self.label };
        let period = (label.keep() / 4).clamp(IDLE_PERIOD, Duration::from_hours(24));
        // A restore learns from a new label that this history is alive beside a new one, even without writes.
        if label != self.label || !others.is_subset(&self.others) || label.written_us < before(offers.now_us(), period)
        {
            let label = Label { written_us: offers.now_us().max(label.written_us.saturating_add(1)), ..label };
            store.put(own, label, &[]).await?;
            self.label = label;
        }
        self.others = others;
        Ok(())
    }
}

/// Finds the newest states that `terms` demand, and that `spans` lack. `last` is the newest state that was stored.
/// Returns the fault's message, and how an operator can accept it.
fn find_loss(
    catalog: &Catalog,
    spans: &[Span],
    terms: &Terms,
    last: Moment,
    now_us: i64,
) -> Option<(String, Option<Consent>)> {
    if spans.iter().all(|span| span.last.log_index < last.log_index) {
        return Some((describe_lost_end(last), None));
    }
    let kept_since_us = before(now_us, terms.keep.unwrap_or(Duration::MAX));
    let is_demanded_before =
        |next: Moment| terms.first_index.is_some_and(|first| first < next.log_index) && next.time_us > kept_since_us;
    let is_hole = |end: Moment, next: Moment| {
        let is_gap = catalog.gaps.iter().any(|gap| gap.first <= end.log_index + 1 && gap.last >= next.log_index);
        end.log_index + 1 < next.log_index && end.log_index < last.log_index && !is_gap
    };
    let mut breaks = spans.windows(2).map(|pair| (pair[0].last, pair[1].first));
    let (next, what) = match breaks.rfind(|(end, next)| is_hole(*end, *next) && is_demanded_before(*next)) {
        Some((end, next)) => (next, format!("the store can no longer restore the times between {end} and {next}")),
        None => {
            let first = Some(spans.first()?.first).filter(|first| is_demanded_before(*first))?;
            let advice =
                "If a lifecycle rule has taken them, give `follow` a shorter --keep than the rule, and --no-prune";
            (first, format!("the store can no longer restore the times before {first}. {advice}"))
        }
    };
    let message = format!("{what}. Put the objects back, or give these times up with `replicator backup accept`");
    Some((message, Some(Consent::BeginAt(next.log_index))))
}

/// Describes a store that ends before `last`, the newest state that it has had.
pub(super) fn describe_lost_end(last: Moment) -> String {
    format!("the store has lost its newest state, of {last}; `follow` stores again what the nodes still have")
}
