//! Full hashes of the state, by component, to locate a difference between two replicas or two points in time.

use std::collections::BTreeMap;

use replicator_types::{Digest, Position, SessionId};
use xxhash_rust::xxh3::xxh3_64;

use super::Machine;

/// One hash per component of the state, to show which component differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StatePartHashes {
    /// Hash of the module's memory and its size.
    pub memory: u64,
    pub globals: u64,
    /// Hash of the session table, and of the logins if there are any.
    pub sessions: u64,
    /// Hash of the retained pushes, and of the pending fetches if there are any.
    pub pushes: u64,
    /// Hash of log time, session clock and lineages. From feature level 2 on, it includes the level and the limits.
    pub clock: u64,
    /// Hash of the module history, the current wasm engine, and the seeds kept to deduplicate operators' commands.
    pub history: u64,
    /// Hash of the running digest and the applied position.
    pub digest: u64,
}

impl StatePartHashes {
    pub(crate) fn hash(&self) -> Digest {
        let Self { memory, globals, sessions, pushes, clock, history, digest } = *self;
        Digest(hash_of(&[memory, globals, sessions, pushes, clock, history, digest]))
    }
}

/// The page size for the hashes in [`StateHashes::pages`].
pub const SURVEY_PAGE_BYTES: usize = 4 << 10;

/// Fine-grained hashes of the whole state at one log position, to locate a divergence.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StateHashes {
    pub position: Option<Position>,
    /// The running digest at `position`.
    pub digest: Digest,
    pub state_hash: Digest,
    pub parts: StatePartHashes,
    /// The size of the module's memory.
    pub memory_bytes: u64,
    /// A hash for each [`SURVEY_PAGE_BYTES`] of the memory.
    pub pages: Vec<u64>,
    /// The open sessions, each with a hash of its stored state.
    pub sessions: BTreeMap<SessionId, u64>,
    /// The number of retained pushes.
    pub pushes_len: u64,
}

impl Machine {
    /// Returns a single hash of the state, which combines all [`StatePartHashes`].
    ///
    /// Reads the whole state, which takes some 100 ms for each GiB.
    pub fn state_hash(&mut self) -> Digest {
        self.state_parts().hash()
    }

    /// Hashes each component of the state. Reads the whole state.
    pub fn state_parts(&mut self) -> StatePartHashes {
        let Position { epoch, index } = self.applied.unwrap_or_default();
        let digest = hash_of(&[self.digest.get().0, self.applied.is_some().into(), epoch.0, index.0]);
        let Some(state) = &mut self.state else { return StatePartHashes { digest, ..StatePartHashes::default() } };
        let globals: Vec<u64> = state.application.globals().collect();
        StatePartHashes {
            memory: hash_of(&[state.application.memory().len() as u64, xxh3_64(state.application.memory())]),
            globals: hash_of(&globals),
            sessions: match state.logins.hash() {
                None => state.sessions.hash(),
                Some(logins) => hash_of(&[state.sessions.hash(), logins]),
            },
            pushes: match state.fetches.hash() {
                None => state.pushes.hash(),
                Some(fetches) => hash_of(&[state.pushes.hash(), fetches]),
            },
            clock: hash_of(&state.metadata.clock().collect::<Vec<_>>()),
            history: state.metadata.history.hash(),
            digest,
        }
    }

    /// Hashes each memory page and each session separately. Reads the whole state.
    pub fn hash_state_pages(&mut self) -> StateHashes {
        let parts = self.state_parts();
        let mut survey = StateHashes {
            position: self.applied(),
            digest: self.digest(),
            state_hash: parts.hash(),
            parts,
            ..StateHashes::default()
        };
        if let Some(state) = &self.state {
            let memory = state.application.memory();
            survey.memory_bytes = memory.len() as u64;
            survey.pages = memory.chunks(SURVEY_PAGE_BYTES).map(xxh3_64).collect();
            survey.sessions = state.sessions.hashes();
            survey.pushes_len = state.pushes.len() as u64;
        }
        survey
    }
}

pub(super) fn hash_of(numbers: &[u64]) -> u64 {
    let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
    xxh3_64(&bytes)
}
