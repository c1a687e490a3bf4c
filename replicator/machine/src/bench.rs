//! Unstable API for benchmarks and tests: state machine internals, and a switch that imitates other hosts.

use bytes::Bytes;
use replicator_module::{limits::Limits, outcome::RequestResult};
pub use replicator_runtime::bench::{BenchGuest, ImitatedHost, SwapParts};
use replicator_types::{Digest, Position, Sequence, SessionId};

use crate::{digest::RunningDigest, machine::Machine, sessions::Sessions};

/// Measures the cost of a swap to `module`, without changing the state.
///
/// # Panics
/// Before the genesis entry, or if the swap would fail.
pub fn swap_parts(machine: &mut Machine, module: &[u8]) -> SwapParts {
    let (application, genesis) = machine.application().expect("the history has begun");
    replicator_runtime::bench::swap_parts(application, &genesis.limits, &genesis.app_config, module)
}

/// A session table and a running digest, without a module.
pub struct BenchTable {
    sessions: Sessions,
    digest: RunningDigest,
    limits: Limits,
    count: u64,
    step: u64,
}

impl BenchTable {
    /// Opens `count` sessions.
    #[must_use]
    pub fn new(count: u64) -> Self {
        let mut sessions = Sessions::default();
        for i in 0..count {
            sessions.open(Self::id(i), 1 << 40, 0);
        }
        Self { sessions, digest: RunningDigest::default(), limits: Limits::default(), count, step: 0 }
    }

    fn id(i: u64) -> SessionId {
        let mut id = [0; 16];
        id[8..].copy_from_slice(&i.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
        SessionId(id)
    }

    /// Runs the state machine's per-request bookkeeping on the next session, round-robin: admits `request`, folds it
    /// into the digest, and stores it as its own reply.
    ///
    /// # Panics
    /// If the session doesn't admit the request.
    pub fn step(&mut self, request: &[u8]) -> Digest {
        let (id, sequence) = (Self::id(self.step % self.count), self.step / self.count + 1);
        self.step += 1;
        let session = self.sessions.get_mut(&id).expect("it is open");
        let admitted = session.admit(Sequence(sequence), Sequence(sequence), request, 0, &self.limits);
        let hash = admitted.expect("it is the next one");
        let result = RequestResult::Reply(Bytes::copy_from_slice(request));
        let position = Position::new(1, self.step);
        let digest = self.digest.fold_executed(position, position, &result, &[]);
        session.store(hash, result, position, digest);
        digest
    }
}
