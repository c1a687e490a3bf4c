//! Executes log entries one by one, and handles a missing module, a halt or a panic.

use std::{mem, time::Duration};

use bytes::Bytes;
use replicator_environment::{MemoryFull, Panicked, catch_panic};
use replicator_machine::{Command, Entry, Halt, Outcome, RequestResult, is_checkpoint};
use replicator_replication::{CommittedEntry, UnreadableEntry, transport::DigestAt};
use replicator_types::{LogIndex, ModuleHash, Position};
use tokio::time::Instant;

use super::{ApplyError, ApplyLoop, BatchResult, EntryOutcome, Swap, long::LongExecution};
use crate::folder::StartError;

/// Maximum overhead of a log record: header, replication metadata and padding.
const RECORD_OVERHEAD_BYTES: u64 = 64;
/// Converts fuel (roughly, wasm instructions) to log bytes. Each entry adds `max(size, fuel / FUEL_PER_BYTE)` towards
/// the next image. By size alone, a restart could replay small but expensive requests for minutes.
const FUEL_PER_BYTE: u64 = 200;
/// A module swap or limit change that takes this long triggers an image, so that restarts don't replay it.
const COSTLY_SWAP: Duration = Duration::from_millis(500);
/// Interval at which results are published within a long batch. Queries may run after each publication.
const RESULTS_DELAY_MAX: Duration = Duration::from_millis(5);

impl ApplyLoop {
    /// Applies entries one by one and adds their results to `results`. Returns false if stopped by an engine barrier,
    /// past which only binaries with the new wasm engine continue.
    pub(super) async fn apply_each(
        &mut self,
        batch: Vec<CommittedEntry>,
        results: &mut BatchResult,
    ) -> Result<bool, ApplyError> {
        self.entry_began = Instant::now();
        let mut publish_at = self.entry_began + RESULTS_DELAY_MAX;
        for (position, encoded) in batch {
            // Publish early if the batch is slow. Do so after a swap or a logout too: subscribers must learn of these
            // before the next event (safety rule 24).
            let is_due = results.has_logout
                || self.entry_began >= publish_at
                || self.machine.modules().last() != self.state.modules.last();
            if is_due && results.is_live && !self.quarantine.is_silent() {
                self.publish_results(results);
                if let Some(log_time) = self.turns.turn_within_batch(self.log_began.elapsed()) {
                    self.answer_queries(log_time)?;
                    self.log_began = Instant::now();
                }
                self.end_entry();
                publish_at = self.entry_began + RESULTS_DELAY_MAX;
            }
            if self.image_position.is_some_and(|image_position| position.index <= image_position.index) {
                continue;
            }
            // Membership changes and no-ops have no payload.
            let Some(encoded) = encoded else {
                self.machine.skip(position);
                self.record_digests(position.index, None, results)?;
                continue;
            };
            let fuel_before = self.machine.fuel();
            loop {
                match catch_panic(|| self.apply_entry(position, &encoded, results)) {
                    Ok(Ok(())) => break,
                    Ok(Err(ApplyError::Machine(Halt::ModuleMissing(hash)))) => self.await_module(hash, results).await,
                    Ok(Err(ApplyError::Machine(Halt::AwaitsEngine { .. }))) => return Ok(false),
                    Ok(Err(error)) => return Err(error),
                    Err(panicked) => match self.handle_panic(position, panicked) {
                        Some(halt) => return Err(halt),
                        None => std::future::pending().await,
                    },
                }
            }
            let fuel = self.machine.fuel().saturating_sub(fuel_before);
            self.state.bytes_since_image += (encoded.len() as u64 + RECORD_OVERHEAD_BYTES).max(fuel / FUEL_PER_BYTE);
        }
        Ok(true)
    }

    fn apply_entry(
        &mut self,
        position: Position,
        encoded: &Bytes,
        results: &mut BatchResult,
    ) -> Result<(), ApplyError> {
        // An undecodable entry halts the state machine. Treating the failure as an outcome would diverge from replicas
        // whose binary can decode the entry.
        let mut entry = Entry::decode(encoded).map_err(|source| UnreadableEntry { position, source })?;
        // Fault injection: simulate a nondeterministic module.
        if let (Some(faults), Command::Request { request, .. } | Command::UserRequest { request, .. }) =
            (&self.faults, &mut entry.command)
            && let Some(other) = faults.replace_request(request)
        {
            *request = other.into();
        }
        let swap = Swap::of(&entry.command, self.entry_began).inspect(|swap| self.announce_swap(position.index, *swap));
        let applied = self.machine.apply(position, &entry);
        if swap.is_some() {
            self.published.send_modify(|state| state.swap = None);
        }
        let applied = applied?;
        let took = self.end_entry();
        // An erasure is followed by an image anyway.
        if swap.is_some() && !matches!(entry.command, Command::Erase { .. }) && took >= COSTLY_SWAP {
            self.state.last_costly_swap = Some(position.index);
        }
        // Don't log or report replayed entries again.
        let is_replayed = self.reported.includes(position.index);
        if is_replayed {
            self.old_traps = self.machine.traps();
        }
        if let Command::Activate { module, .. } = &entry.command {
            self.state.activated(*module, position.index, &applied.outcome, took, is_replayed);
        } else if !is_replayed {
            self.report_execution(position.index, &entry.command, took);
        }
        if !applied.logs.is_empty() {
            let request = match &entry.command {
                Command::UserRequest { user, request, .. } => Some((Some(user), &request[..])),
                Command::Request { request, .. } => Some((None, &request[..])),
                _ => None,
            };
            let account = self.account_of(request.and_then(|(user, _)| user));
            let request = request.map(|(user, payload)| (account.as_ref().or(user), payload));
            let time_us = self.machine.time().map_or(entry.time_us, |time| time.now_us);
            self.module_log.record_entry(position, time_us, request, &applied.logs, is_replayed);
        }
        if let Command::Request { .. } | Command::UserRequest { .. } = entry.command {
            tracing::debug!(id = %entry.seed, index = position.index.0, "applied a request");
        }
        self.hub.publish(position.index, &applied.pushes);
        self.hub.end_sessions(&applied.ended_sessions);
        self.hub.changes.record(position.index, &applied);
        // A login evicts another one if its user has too many.
        results.has_logout = matches!(applied.outcome, Outcome::LoggedOut { .. } | Outcome::LoggedIn);
        self.state.count_memory_refusal(position, &applied.outcome);
        if results.has_waiters {
            let digest = self.machine.digest();
            match self.charge_reply_memory(applied.outcome) {
                Ok(outcome) => results.finished.push((entry.seed, EntryOutcome { position, outcome, digest, took })),
                Err(MemoryFull) => self.waiters.lose_outcome(entry.seed),
            }
        }
        Ok(self.record_digests(position.index, Some(&entry), results)?)
    }

    /// Publishes and logs that the entry at `index` begins a swap.
    #[cold]
    fn announce_swap(&self, index: LogIndex, swap: Swap) {
        if let Some(module) = swap.module.filter(|_| !self.reported.includes(index)) {
            tracing::info!(%module, index = index.0, "swapping in another module; calls wait until that ends");
        }
        self.published.send_modify(|state| state.swap = Some(swap));
    }

    /// Charges the outcome's reply to the client memory budget, because the session table may release the reply long
    /// before the client has read it.
    #[inline]
    fn charge_reply_memory(&self, mut outcome: Outcome) -> Result<Outcome, MemoryFull> {
        if let Outcome::Executed { result: RequestResult::Reply(reply), .. } = &mut outcome {
            *reply = self.client_memory.count(mem::take(reply))?;
        }
        Ok(outcome)
    }

    /// Returns the time since `entry_began` and resets it, so that timing costs one clock read per entry.
    #[inline]
    fn end_entry(&mut self) -> Duration {
        let now = Instant::now();
        now - mem::replace(&mut self.entry_began, now)
    }

    /// Records the execution time of an entry that may call the module, and reports a slow call.
    #[inline]
    fn report_execution(&mut self, index: LogIndex, command: &Command, took: Duration) {
        let (user, request) = match command {
            Command::UserRequest { user, request, .. } => (Some(user), Some(request)),
            Command::Request { request, .. } => (None, Some(request)),
            Command::Tick | Command::OpenSession { .. } | Command::CloseSession { .. } => (None, None),
            _ => return,
        };
        self.times.executed.add(took);
        self.long_executions.report(took, || LongExecution {
            is_query: false,
            request: request.cloned(),
            user: user.cloned(),
            index,
            took,
        });
    }

    /// Records the digest at `index`, and at a checkpoint the state hash too, for comparison with other replicas.
    #[inline]
    fn record_digests(
        &mut self,
        index: LogIndex,
        entry: Option<&Entry>,
        results: &mut BatchResult,
    ) -> Result<(), Halt> {
        let digest = self.machine.digest();
        let previous = results.digests.last().map(|(index, _)| *index);
        assert!(previous < Some(index), "the digest of entry {index} follows the digest of {previous:?}");
        let applied = self.machine.applied().map(|at| at.index);
        assert_eq!(applied, Some(index), "a digest would be recorded under the wrong index");
        results.digests.push((index, digest));
        if is_checkpoint(index, entry) {
            let state = self.machine.checkpoint()?;
            results.checkpoints.push(DigestAt { index, digest, state });
            self.end_entry(); // Don't charge the hashing time to the next entry.
        }
        Ok(())
    }

    /// Fetches a missing module from peers, however long that takes. A module's availability must never affect an
    /// entry's result (safety rule 21).
    async fn await_module(&mut self, hash: ModuleHash, results: &mut BatchResult) {
        if self.quarantine.is_silent() {
            self.publish(); // The results of a replay are published at its end.
        } else {
            self.publish_results(results); // Don't delay the outcomes of earlier entries.
        }
        self.published.send_modify(|state| state.awaited_module = Some(hash));
        self.module_cache.fetch_until_found(hash).await;
        self.published.send_modify(|state| state.awaited_module = None);
        self.end_entry();
    }

    /// Handles a host panic in the entry at `position`.
    ///
    /// The first panic persists `position`, fails the node and returns `None`, because a restart may clear the cause.
    /// If the same entry panics again, or persisting fails, returns the error with which to halt, avoiding a crash
    /// loop.
    fn handle_panic(&self, position: Position, Panicked(message): Panicked) -> Option<ApplyError> {
        let (folder, reason) = (&self.quarantine.folder, ApplyError::Panicked { index: position.index, message });
        if folder.dir.panicked_entry() == Some(position) {
            return Some(reason);
        }
        if let Err(error) = folder.dir.set_panicked_entry(position) {
            tracing::warn!(%error, "can't note for the next start which entry has caused a panic, so this node halts now");
            return Some(reason);
        }
        folder.fail(StartError::Stopped(reason.to_string()));
        None
    }
}
