//! Keeps a store up to date with a running cluster.
//!
//! Each second, the follower asks all [replicas] how far they are, [reads](reading) the new entries from the most
//! advanced one, and uploads them as a piece. Bases and pruning run beside that ([`upkeep`]). The follower has no state
//! of its own: it finds the *tail*, the end of the stored log, from the names in the store.
//!
//! While an upload fails, the follower repeats it and doesn't talk to the nodes. They then purge their logs as usual,
//! and report the backup's growing age. If no replica has the next entry afterwards, a new base bridges the gap.

mod reading;
mod replicas;
mod tail;
mod upkeep;
mod uploader;

use std::{sync::Arc, time::Duration};

use anyhow::ensure;
use replicator_client::Client;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::{
    reading::{NewEntries, read_from_any},
    replicas::{Offers, Replicas, Report},
    tail::Tail,
    upkeep::Upkeep,
    uploader::{Trouble, Uploader},
};
use crate::{
    BackupError, Catalog, Store,
    names::{Gap, ObjectName, engine_id},
};

/// The time between two pieces.
const PERIOD: Duration = Duration::from_secs(1);
/// The time between two pieces without writes, as providers charge for each upload.
const IDLE_PERIOD: Duration = Duration::from_mins(1);
/// How often the follower checks that the store still has what it was given.
const CHECK_PERIOD: Duration = Duration::from_secs(10);
/// How long the last upload may take when the follower is stopped.
const STOP_MAX: Duration = Duration::from_secs(5);

/// Gets what the operator should know, as one sentence each.
pub type Notes = Arc<dyn Fn(&str) + Send + Sync>;

/// Backs up the cluster until `stop` completes. With `keep`, prunes what only older states need.
///
/// # Errors
/// If the store has another key, or refuses the first request. All other errors are noted, and the work is repeated.
pub async fn follow(
    client: Client,
    store: Store,
    keep: Option<Duration>,
    notes: Notes,
    stop: impl Future,
) -> anyhow::Result<()> {
    let uploader = Uploader::new(store, notes.clone());
    let mut follower = Follower {
        replicas: Replicas::new(client),
        upkeep: Upkeep::new(Uploader::new(uploader.store.clone(), notes.clone()), keep),
        trouble: Trouble::new(notes),
        uploader,
        tail: None,
        report: Report::default(),
        awaited: None,
        uploaded_at: Instant::now(),
        checked_at: Instant::now(),
    };
    tokio::select! {
        error = follower.run() => return Err(error),
        _ = stop => {}
    }
    let last_upload = async {
        while follower.tail.is_some() && follower.step(true).await? == Next::AtOnce {}
        anyhow::Ok(())
    };
    if !matches!(timeout(STOP_MAX, last_upload).await, Ok(Ok(()))) {
        follower.uploader.note("stopped without a last upload, so the store may lack the newest writes");
    }
    Ok(())
}

/// When the next step is due.
#[derive(PartialEq)]
enum Next {
    AtOnce,
    AfterPeriod,
}

struct Follower {
    replicas: Replicas,
    uploader: Uploader,
    upkeep: Upkeep,
    trouble: Trouble,
    /// None until it was found in the store, and whenever it is in doubt.
    tail: Option<Tail>,
    /// What the replicas are told with the next poll.
    report: Report,
    /// An earlier moment, and the index that was committed then, which the store hasn't reached yet.
    awaited: Option<(Instant, u64)>,
    uploaded_at: Instant,
    checked_at: Instant,
}

impl Follower {
    async fn run(&mut self) -> anyhow::Error {
        loop {
            match check_keys(&self.uploader.store).await {
                Ok(()) => break,
                Err(BackupError::Unavailable(why)) => self.trouble.begin(&why),
                Err(error) => return error.into(),
            }
            sleep(PERIOD).await;
        }
        loop {
            let began = Instant::now();
            match self.step(false).await {
                Ok(Next::AtOnce) => continue,
                Ok(Next::AfterPeriod) => self.trouble.end("the backup goes on"),
                Err(error) if matches!(error.downcast_ref(), Some(BackupError::Key(_))) => return error,
                Err(error) => self.trouble.begin(&format!("{error:#}")),
            }
            sleep_until(began + PERIOD).await;
        }
    }

    /// Uploads at most one piece. The future may be dropped at any point.
    async fn step(&mut self, is_last: bool) -> anyhow::Result<Next> {
        if let Some(tail) = self.tail.as_mut().filter(|_| self.checked_at.elapsed() >= CHECK_PERIOD) {
            if !tail.check_in_store(&self.uploader.store, self.report.history).await? {
                self.uploader.note("objects have left the store, so it is read again");
                self.tail = None;
            }
            self.checked_at = Instant::now();
        }
        let (asked_at, offers) = (Instant::now(), self.replicas.poll(self.report, false).await?);
        if offers.history != self.report.history {
            self.uploader.note(&format!("backing up {} to {}", offers.history, self.uploader.store));
            (self.tail, self.awaited) = (None, None);
            self.report = Report { history: offers.history, ..Report::default() };
        }
        let Some(tail) = &mut self.tail else { return self.resume(&offers, None).await };
        let stored = tail.end.log_index;
        ensure!(
            offers.committed().is_none_or(|committed| committed >= stored),
            "the store has the entries up to {stored}, and the replicas that answer have fewer. If their folders were set back, use a new store"
        );
        if tail.detect_fork(&offers) {
            self.uploader.note(&format!("the cluster no longer has the state that was stored with entry {stored}"));
            return self.resume(&offers, Some(stored)).await;
        }
        if !is_last {
            self.upkeep.advance(tail, &offers);
        }
        let mut read = read_from_any(&offers, tail.end).await?;
        if read.is_none() {
            // A replica that answers late may still have the entries.
            let all = self.replicas.poll(self.report, true).await?;
            ensure!(all.history == offers.history, "the cluster has begun another history");
            read = read_from_any(&all, tail.end).await?;
        }
        let Some(NewEntries { piece, name, has_writes, is_cut }) = read else {
            return self.resume(&offers, Some(stored)).await;
        };
        let is_urgent = has_writes || is_cut || is_last || self.upkeep.awaits_log_after(stored);
        if !piece.entries.is_empty() && (is_urgent || self.uploaded_at.elapsed() >= IDLE_PERIOD) {
            let (digest, content) = (piece.last_digest(), piece.encode());
            self.uploader.put(offers.history, ObjectName::Piece(name), &content).await;
            tail.advance(name, digest, content.len() as u64);
            (self.report.stored, self.uploaded_at) = (name.last, Instant::now());
        }
        self.upkeep.record_stored(tail.end.log_index);
        if !self.upkeep.is_failing() && tail.base.engine == engine_id(&offers.best().engine) {
            self.record_progress(name.last, offers.committed().map(|committed| (asked_at, committed)));
        }
        Ok(if is_cut { Next::AtOnce } else { Next::AfterPeriod })
    }

    /// Notes that the store has all writes up to the entry `reached`. `committed` is the result of the last poll.
    fn record_progress(&mut self, reached: u64, committed: Option<(Instant, u64)>) {
        for (at, index) in self.awaited.take().into_iter().chain(committed) {
            if index <= reached {
                self.report.complete_at = Some(at);
            } else {
                self.awaited.get_or_insert((at, index));
            }
        }
    }

    /// Finds the tail in the store. If there is none, or it is no further than `lost_after`, after which no replica has
    /// the log, continues at a later base.
    async fn resume(&mut self, offers: &Offers, lost_after: Option<u64>) -> anyhow::Result<Next> {
        self.upkeep.restart(offers);
        loop {
            let mut catalog = self.list_bases(offers).await?;
            if let Some(oldest) = catalog.complete_bases().first().filter(|oldest| catalog.floor() < oldest.index) {
                let gap = Gap { first: 0, last: oldest.index };
                self.uploader.put(offers.history, ObjectName::Gap(gap), &[]).await;
                self.uploader.note(&format!("the backup begins at {}", oldest.moment()));
                catalog.gaps.push(gap);
            }
            let first = match Tail::find(&self.uploader, &mut catalog).await? {
                Some(tail) if Some(tail.end.log_index) > lost_after => {
                    (self.report.stored, self.tail) = (tail.end.log_index, Some(tail));
                    return Ok(Next::AtOnce);
                }
                tail => tail.map_or(0, |tail| tail.end.log_index + 1),
            };
            let Some(base) = catalog.complete_bases().into_iter().find(|base| base.index >= first) else {
                self.upload_base(offers, first).await?;
                continue;
            };
            self.uploader.put(offers.history, ObjectName::Gap(Gap { first, last: base.index }), &[]).await;
            let base = base.moment();
            self.uploader.note(&format!(
                "no replica can continue the stored log at entry {first}, so the backup has a gap until {base}"
            ));
        }
    }

    /// Lists the bases and gaps, without foreign objects whose names would send the follower ahead of the cluster.
    async fn list_bases(&self, offers: &Offers) -> Result<Catalog, BackupError> {
        let store = &self.uploader.store;
        let mut catalog = Catalog::without_log(store, offers.history).await?;
        catalog.check_key(store).await?;
        for base in catalog.complete_bases().into_iter().filter(|base| base.index > offers.applied()) {
            if let Err(BackupError::Damaged(fault)) = store.get(offers.history, base.last_part()).await {
                self.uploader.note(&fault);
                catalog.bases.remove(&base);
            }
        }
        Ok(catalog)
    }

    /// Uploads a base with at least the entry `index_min`. Meanwhile the replicas keep the log after it.
    async fn upload_base(&mut self, offers: &Offers, index_min: u64) -> anyhow::Result<()> {
        let report = Report { stored: offers.applied(), ..self.report };
        let uploader = self.upkeep.uploader.clone();
        let keep_reserving = async {
            loop {
                if !uploader.is_failing() {
                    let _ = self.replicas.poll(report, false).await; // Without the reservation, another gap may follow.
                }
                sleep(PERIOD).await;
            }
        };
        tokio::select! {
            uploaded = self.upkeep.upload_base(offers, index_min) => uploaded,
            never = keep_reserving => never,
        }
    }
}

/// Checks the key against all histories, so that a restored cluster isn't backed up without encryption by mistake.
async fn check_keys(store: &Store) -> Result<(), BackupError> {
    for history in store.histories().await? {
        Catalog::without_log(store, history).await?.check_key(store).await?;
    }
    Ok(())
}
