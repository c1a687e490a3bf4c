//! The running digest: xxh3-64 over the previous digest, the position, the outcome and the pushes of every entry.
//!
//! Rejected and duplicate requests are included, because replicas must agree on every response. Only skipped entries
//! are excluded: they reach neither the module nor a client. An executed request is hashed without its outcome's
//! `digest` field, which is the result of this computation.

use replicator_module::{
    activation::ActivationRefusal,
    outcome::{Outcome, Push, RequestResult},
};
use replicator_types::{Digest, Position, codec};

/// The running digest, and a reusable buffer for the next hash input.
#[derive(Debug, Default)]
pub(crate) struct RunningDigest {
    digest: Digest,
    scratch: Vec<u8>,
}

impl RunningDigest {
    pub(crate) const fn after(digest: Digest) -> Self {
        Self { digest, scratch: Vec::new() }
    }

    pub(crate) const fn get(&self) -> Digest {
        self.digest
    }

    /// Folds in an executed request at position `at`. `first` is the position of its first execution, which differs
    /// from `at` for a duplicate.
    #[inline]
    pub(crate) fn fold_executed(
        &mut self,
        at: Position,
        first: Position,
        result: &RequestResult,
        pushes: &[Push],
    ) -> Digest {
        self.start(at);
        self.number(first.epoch.0);
        self.number(first.index.0);
        match result {
            RequestResult::Reply(reply) => {
                self.scratch.push(0);
                self.bytes(reply);
            }
            RequestResult::Trap(trap) => {
                self.scratch.extend([1, trap.kind as u8]);
                self.bytes(trap.message.as_bytes());
            }
        }
        self.finish(pushes)
    }

    #[inline]
    pub(crate) fn fold(&mut self, at: Position, outcome: &Outcome, pushes: &[Push]) -> Digest {
        if let Outcome::Executed { result, position, .. } = outcome {
            return self.fold_executed(at, *position, result, pushes);
        }
        self.start(at);
        self.scratch.push(2);
        self.bytes(&match outcome {
            // Leave out the reason of a load error. Its wording comes from libraries, whose versions may differ between
            // nodes with the same engine fingerprint.
            Outcome::ActivationRefused(ActivationRefusal::Load { .. }) => {
                codec::encode(&Outcome::ActivationRefused(ActivationRefusal::Load { reason: String::new() }))
            }
            outcome => codec::encode(outcome),
        });
        self.finish(pushes)
    }

    fn start(&mut self, at: Position) {
        self.scratch.clear();
        self.number(self.digest.0);
        self.number(at.epoch.0);
        self.number(at.index.0);
    }

    fn finish(&mut self, pushes: &[Push]) -> Digest {
        self.number(pushes.len() as u64);
        for push in pushes {
            self.scratch.extend_from_slice(&push.to);
            self.bytes(&push.payload);
        }
        self.digest = Digest(xxhash_rust::xxh3::xxh3_64(&self.scratch));
        self.digest
    }

    fn number(&mut self, number: u64) {
        self.scratch.extend_from_slice(&number.to_le_bytes());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.scratch.extend_from_slice(bytes);
    }
}
