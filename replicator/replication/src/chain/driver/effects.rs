//! Executes the effects that the chain replica emits.

use replicator_chain::{Configuration, ReplicaEffect, ReplicaEvent};
use replicator_storage::{LogRecord, OnDurable, StorageError};
use replicator_types::{DiskId, LogIndex, Position};

use super::{Driver, DriverMessage, Input};
use crate::applying::ApplyTarget;

impl Driver {
    pub(super) fn carry_out(&mut self, effect: ReplicaEffect) {
        let log = self.parts.log.clone();
        match effect {
            ReplicaEffect::AppendLog(entries) => {
                let last = entries.last().map(|entry| entry.position);
                let records =
                    entries.into_iter().map(|entry| LogRecord { position: entry.position, payload: entry.payload });
                self.fail_on_error(log.append(records.collect(), self.durable(last)));
            }
            ReplicaEffect::TruncateLog(last) => {
                let cut = log.truncate_after(last).and_then(|()| log.flush(self.durable(last)));
                self.fail_on_error(cut);
            }
            ReplicaEffect::StorePromise(promise) => {
                let stored = self.parts.promises.promise();
                assert!(stored < promise, "a promise {promise:?} after {stored:?} (4)");
                self.parts.mesh.discard_entries();
                let (saved, inputs) = (self.parts.promises.save_promise(promise), self.parts.inputs.clone());
                tokio::spawn(async move {
                    let _ = inputs.send(match saved.await {
                        Ok(()) => Input::Replica(ReplicaEvent::PromiseStored(promise)),
                        Err(error) => Input::Failed(error.to_string()),
                    });
                });
            }
            ReplicaEffect::Send { to, message } => self.send(to, DriverMessage::Message(message)),
            ReplicaEffect::GetImage { from, at_least } => self.get_image(from, at_least),
            ReplicaEffect::EnterImage(position) => {
                let entered = log.purge_through(position).and_then(|()| log.flush(self.durable(log.ends().last)));
                self.fail_on_error(entered);
                self.parts.commit.send_replace(ApplyTarget::of_image(Some(position)));
            }
            ReplicaEffect::Committed(position) => {
                self.parts.commit.send_modify(|committable| committable.to = Some(position));
                self.proposals.committed(position.index);
            }
            ReplicaEffect::Accepted(last) => self.proposals.accepted(last),
            ReplicaEffect::Refused(reason) => {
                tracing::debug!(?reason, "refused a proposal");
                self.proposals.refused();
            }
            ReplicaEffect::ReadConfirmed { number, index } => self.answer_read(number, Some(index)),
            ReplicaEffect::ReadRefused { number } => self.answer_read(number, None),
            ReplicaEffect::Entered(now) => self.on_new_epoch(&now, "entered the chain"),
            ReplicaEffect::Left(now) => self.on_new_epoch(&now, "is not in the chain"),
            ReplicaEffect::Damaged(what) => self.fail(what),
        }
    }

    fn on_new_epoch(&mut self, now: &Configuration, what: &'static str) {
        tracing::info!(epoch = %now.epoch, chain = self.chain_names(&now.chain), "{what}");
        self.proposals.lost_after(now.start, now.epoch);
    }

    fn get_image(&self, from: DiskId, at_least: Position) {
        let (got, inputs) = (self.parts.images.clone().get(at_least, Vec::new()), self.parts.inputs.clone());
        tokio::spawn(async move {
            let got = got.await.map(|image| image.position);
            let got = got.inspect_err(|error| tracing::warn!(%from, %error, "got no image; asking another source"));
            let _ = inputs.send(Input::Replica(ReplicaEvent::ImageReceived(got.ok())));
        });
    }

    /// Purges the log through index `through`, without waiting for durability. Entries that reappear after a crash are
    /// purged after the next image.
    pub(super) fn purge(&mut self, through: LogIndex) {
        let log = &self.parts.log;
        let purged = log.read(through, through.next(), 0).and_then(|records| match records.first() {
            Some(record) => log.purge_through(record.position),
            None => Ok(()), // Purged already.
        });
        self.fail_on_error(purged);
    }

    fn fail_on_error(&mut self, result: Result<(), StorageError>) {
        if let Err(error) = result {
            self.fail(error.to_string());
        }
    }

    /// Returns a flush callback that reports `LogDurable(last)`, or the storage error, to the driver.
    fn durable(&self, last: Option<Position>) -> OnDurable {
        let inputs = self.parts.inputs.clone();
        Box::new(move |result: Result<(), StorageError>| {
            let _ = inputs.send(match result {
                Ok(()) => Input::Replica(ReplicaEvent::LogDurable(last)),
                Err(error) => Input::Failed(error.to_string()),
            });
        })
    }

    fn answer_read(&mut self, number: u64, index: Option<LogIndex>) {
        if let Some(reader) = self.reads.remove(&number) {
            let _ = reader.send(index);
        }
    }
}
