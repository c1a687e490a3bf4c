//! Executes log entries one by one, and handles what can go wrong: a missing module, a halt, or a panic.

use std::{mem, time::Duration};

use bytes::Bytes;
use replicator_environment::{MemoryFull, Panicked, catch_panic};
use replicator_machine::{Command, Entry, Halt, Outcome, RequestResult, is_checkpoint};
use replicator_replication::{CommittedEntry, UnreadableEntry, transport::DigestAt};
use replicator_types::{LogIndex, ModuleHash, Position};
use tokio::time::Instant;

use super::{ApplyError, ApplyLoop, BatchResult, EntryOutcome, long::LongExecution};
use crate::folder::StartError;

/// How many bytes a log record has at most besides the entry: its header, the strategy's data, and padding.
const LOGGED_BYTES: u64 = 64;
/// How much fuel counts as one byte of log towards the next image. An entry counts by its size or its fuel, whichever
/// gives more bytes. By size alone, a restart could replay short but expensive requests for minutes.
const FUEL_PER_BYTE: u64 = 200;
/// A swap that takes this long makes an image due at once, as each restart would repeat it.
const COSTLY_SWAP: Duration = Duration::from_millis(500);
/// How long results may wait for the rest of their batch. Queries can get a turn whenever results were published.
const RESULTS_DELAY_MAX: Duration = Duration::from_millis(5);

impl ApplyLoop {
    /// Applies entries one by one and adds their results to `results`. Returns false at an engine barrier, after which
    /// only programs with the new wasm engine continue.
    pub(super) async fn apply_each(
        &mut self,
        batch: Vec<CommittedEntry>,
        results: &mut BatchResult,
    ) -> Result<bool, ApplyError> {
        self.entry_began = Instant::now();
        let mut publish_at = self.entry_began + RESULTS_DELAY_MAX;
        for (position, encoded) in batch {
            // Subscribers must learn of a new module before they get its first event (safety rule 24).
            let is_due = self.entry_began >= publish_at || self.machine.modules().last() != self.state.modules.last();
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
            let Some(encoded) = encoded else {
                self.machine.skip(position);
                self.compare(position.index, None, results)?;
                continue;
            };
            let fuel_before = self.machine.fuel();
            loop {
                match catch_panic(|| self.apply_entry(position, &encoded, results)) {
                    Ok(Ok(())) => break,
                    Ok(Err(ApplyError::Machine(Halt::ModuleMissing(hash)))) => self.await_module(hash, results).await,
                    Ok(Err(ApplyError::Machine(Halt::AwaitsEngine { .. }))) => return Ok(false),
                    Ok(Err(error)) => return Err(error),
                    Err(panicked) => match self.halt_or_end(position, panicked) {
                        Some(halt) => return Err(halt),
                        None => std::future::pending().await,
                    },
                }
            }
            let fuel = self.machine.fuel().saturating_sub(fuel_before);
            self.state.bytes_since_image += (encoded.len() as u64 + LOGGED_BYTES).max(fuel / FUEL_PER_BYTE);
        }
        Ok(true)
    }

    fn apply_entry(
        &mut self,
        position: Position,
        encoded: &Bytes,
        results: &mut BatchResult,
    ) -> Result<(), ApplyError> {
        // If an entry can't be decoded, the machine halts. The failure can't become the entry's outcome, because a
        // replica with another program may be able to decode the entry.
        let mut entry = Entry::decode(encoded).map_err(|source| UnreadableEntry { position, source })?;
        if let (Some(faults), Command::Request { request, .. } | Command::UserRequest { request, .. }) =
            (&self.faults, &mut entry.command)
            && let Some(other) = faults.replace_request(request)
        {
            *request = other.into();
        }
        let applied = self.machine.apply(position, &entry)?;
        let took = self.end_entry();
        if matches!(entry.command, Command::Activate { .. } | Command::SetLimits { .. }) && took >= COSTLY_SWAP {
            self.state.last_costly_swap = Some(position.index);
        }
        let is_old = self.reported.includes(position.index);
        if is_old {
            self.old_traps = self.machine.traps();
        }
        if let Command::Activate { module, .. } = &entry.command {
            self.state.activated(*module, position.index, &applied.outcome, took, is_old);
        } else if !is_old {
            self.report_execution(position.index, &entry.command, took);
        }
        for line in applied.logs.iter().filter(|_| !is_old) {
            tracing::info!(target: "module", index = position.index.0, "{line}");
        }
        if let Command::Request { .. } | Command::UserRequest { .. } = entry.command {
            tracing::debug!(id = %entry.seed, index = position.index.0, "applied a request");
        }
        self.hub.publish(position.index, &applied.pushes);
        self.hub.changes.record(position.index, &applied);
        self.state.count_memory_refusal(&applied.outcome);
        if results.has_waiters {
            let digest = self.machine.digest();
            match self.count_reply(applied.outcome) {
                Ok(outcome) => results.finished.push((entry.seed, EntryOutcome { position, outcome, digest, took })),
                Err(MemoryFull) => self.waiters.lose_outcome(entry.seed),
            }
        }
        Ok(self.compare(position.index, Some(&entry), results)?)
    }

    /// Counts the reply in an outcome as clients' memory. Its session may release it long before its client has read it.
    #[inline]
    fn count_reply(&self, mut outcome: Outcome) -> Result<Outcome, MemoryFull> {
        if let Outcome::Executed { result: RequestResult::Reply(reply), .. } = &mut outcome {
            *reply = self.client_memory.count(mem::take(reply))?;
        }
        Ok(outcome)
    }

    /// Returns how long the current entry has taken. The next one begins now: reading the clock once per entry is
    /// enough.
    #[inline]
    fn end_entry(&mut self) -> Duration {
        let now = Instant::now();
        now - mem::replace(&mut self.entry_began, now)
    }

    /// Counts how long the module took for an entry, and reports it if that was long.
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

    /// Keeps the digests after an entry for the comparison with other replicas.
    #[inline]
    fn compare(&mut self, index: LogIndex, entry: Option<&Entry>, results: &mut BatchResult) -> Result<(), Halt> {
        let digest = self.machine.digest();
        let previous = results.digests.last().map(|(index, _)| *index);
        assert!(previous < Some(index), "the digest of entry {index} follows that of {previous:?}");
        results.digests.push((index, digest));
        if is_checkpoint(index, entry) {
            let state = self.machine.checkpoint()?;
            results.checkpoints.push(DigestAt { index, digest, state });
            self.end_entry(); // The next entry isn't the reason for this time.
        }
        Ok(())
    }

    /// Waits until the module is available. Whether a node has it must never influence the result of an entry (safety
    /// rule 21).
    async fn await_module(&mut self, hash: ModuleHash, results: &mut BatchResult) {
        if self.quarantine.is_silent() {
            self.publish(); // The results of a replay are published at its end.
        } else {
            self.publish_results(results); // Clients of executed entries don't have to wait for the module.
        }
        self.published.send_modify(|state| state.awaited_module = Some(hash));
        self.shelf.fetch_until_found(hash).await;
        self.published.send_modify(|state| state.awaited_module = None);
        self.end_entry();
    }

    /// Handles a panic of this program while it applied the entry at `position`.
    ///
    /// The first time, the process ends, because the cause may be gone after a restart. If the same entry causes
    /// another panic, the process would end again and again. So the machine must halt then, for the returned reason.
    fn halt_or_end(&self, position: Position, Panicked(message): Panicked) -> Option<ApplyError> {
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
