//! Finds the position at which to continue the stored log: at startup, after an inconsistency, and when all replicas
//! have purged the next entries.

use std::time::Duration;

use anyhow::ensure;
use replicator_node::backup_stores::FaultKind;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    Audit, Doubt, Follower, Next, Offers, PERIOD, Report, Tail, choosing::choose_history, comparing::list_bases,
    early_bases::join_early_bases, losses::describe_lost_end, pruning::keep_pruning,
};
use crate::{
    Catalog, HistoryId,
    names::{Gap, ObjectName},
};

/// How often a bucket that has lost its backup is listed again. Providers charge for each listing.
const BLOCKED_PERIOD: Duration = Duration::from_secs(10);

impl Follower {
    /// Forgets the end of the stored log, so that the next step determines it again.
    pub(super) fn leave_tail(&mut self, doubt: &Doubt) -> Next {
        let history = self.tail.take().map(|(tail, _)| tail.history);
        match doubt {
            Doubt::Lost => self.job.ledger.note("objects have left the store, so it is read again"),
            Doubt::Forked => {
                self.taken = history;
                self.leave_history();
            }
        }
        Next::AtOnce
    }

    /// Ends all work on the current history.
    pub(super) fn leave_history(&mut self) {
        (self.tail, self.pruning, self.awaited, self.report.complete_at) = (None, None, None, None);
        self.bases.abandon();
    }

    /// Finds the end of the stored log, and continues there. Continues at a later base snapshot instead if the store is
    /// empty, or if its log ends at or before `lost_after`, the index after which the replicas have purged their logs.
    pub(super) async fn resume(&mut self, offers: &Offers, mut lost_after: Option<u64>) -> anyhow::Result<Next> {
        let (job, ledger) = (self.job.clone(), &self.job.clone().ledger);
        let revision = ledger.terms().revision;
        if self.blocked.is_some_and(|(at, then)| then == revision && at.elapsed() < BLOCKED_PERIOD) {
            return Ok(Next::Blocked);
        }
        (self.tail, self.caught_up_at) = (None, None);
        self.bases.abandon();
        ledger.resolve(FaultKind::Audit);
        if ledger.history().is_none() {
            // The replicas that responded so far may be new and have no record of the store, so wait for all.
            let all = self.replicas.poll(self.report, true).await?;
            ensure!(all.history == offers.history, "the cluster has begun another history");
        }
        let Some((history, label)) = choose_history(&job, offers, self.taken).await? else {
            self.blocked = (!job.store.is_folder()).then(|| (Instant::now(), revision));
            return Ok(Next::Blocked);
        };
        self.taken = None;
        if self.pruning.as_ref().is_none_or(|(pruned, _)| *pruned != history) {
            self.leave_history();
            ledger.note(&format!("backing up {history} to {}", job.store));
            let pruning = JoinSet::from_iter([keep_pruning(job.clone(), offers.clone(), history, label)]);
            (self.pruning, lost_after) = (Some((history, pruning)), None);
        }
        let remembered = ledger.last_stored();
        loop {
            let mut catalog = list_bases(&job.store, history, offers).await?;
            let (tail, bases) = (Tail::find(&job, &mut catalog, offers).await?, catalog.complete_bases());
            let end = tail.as_ref().map(|tail| tail.end.log_index);
            if let Some(last) = remembered.filter(|last| Some(last.log_index) > end) {
                ledger.raise(FaultKind::Loss, &describe_lost_end(last), None);
            }
            if let Some(tail) = tail.filter(|_| end > lost_after) {
                ledger.record_end(tail.end);
                if remembered.is_none() {
                    ledger.note(&format!("the backup begins at {}", bases[0].moment()));
                    ledger.record_beginning(bases[0].moment(), 0);
                    ledger.begin_at(history, bases[0].index);
                }
                let audit = Audit::start(job.clone(), offers, &tail, label, bases);
                (self.report.stored, self.tail) = (tail.end.log_index, Some((tail, audit)));
                return Ok(Next::AtOnce);
            }
            let next = end.map_or(0, |end| end + 1);
            let Some(base) = bases.into_iter().find(|base| base.index >= next) else {
                lost_after = end;
                self.upload_base(history, offers, next).await?;
                if end.is_none() && remembered.is_none() {
                    let offers = self.replicas.poll(self.report, false).await?;
                    ensure!(offers.history == self.report.history, "the cluster has begun another history");
                    join_early_bases(&job, &mut Catalog::read(&job.store, history).await?, &offers, u64::MAX).await?;
                }
                continue;
            };
            // The gap marker excludes entries that the store had and lost, so that their loss is still reported.
            let first = next.max(remembered.map_or(0, |last| last.log_index + 1)).min(base.index);
            job.store.put(history, ObjectName::Gap(Gap { first, last: base.index }), &[]).await?;
            let base = base.moment();
            ledger.note(&format!(
                "no replica can continue the stored log at entry {next}, so the backup has a gap until {base}"
            ));
        }
    }

    /// Uploads a base snapshot at `index_min` or later. Keeps polling meanwhile, so that the replicas retain the log
    /// after it, unless the upload has been failing for `RESERVATION_MAX`.
    async fn upload_base(&mut self, history: HistoryId, offers: &Offers, index_min: u64) -> anyhow::Result<()> {
        let keep_reporting = async {
            let mut failing_since = None;
            loop {
                let is_failing = self.job.ledger.has_fault(FaultKind::Base);
                failing_since = is_failing.then(|| failing_since.unwrap_or_else(Instant::now));
                let report = Report { stored: offers.applied(), ..self.report };
                // Errors are ignored: if the replicas purge their logs, the backup only gets another gap.
                let _ = self.replicas.poll(self.replicas.limit_reservation(report, failing_since), false).await;
                ensure!(self.job.ledger.history() == Some(history), "the backup has moved to another history");
                sleep(PERIOD).await;
            }
        };
        tokio::select! {
            biased;
            moved = keep_reporting => moved,
            uploaded = self.bases.upload_now(history, offers, index_min) => uploaded,
        }
    }
}
