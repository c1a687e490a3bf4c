//! The reasons for which a node stops applying entries.

use replicator_module::load::LoadError;
use replicator_types::{ModuleHash, Position};

/// A node-local error that stops the state machine from applying entries. It never becomes a log entry's result.
///
/// After [`Halt::ModuleMissing`], [`Halt::ModuleDamaged`], [`Halt::IndexBackwards`], [`Halt::AwaitsEngine`] and any
/// halt at genesis, the state machine is unchanged, and the entry can be retried once the cause is fixed. After any
/// other halt, it only returns [`Halt::Halted`], and must be rebuilt from an image (snapshot) or a peer.
#[derive(Debug, thiserror::Error)]
pub enum Halt {
    /// The module store doesn't have the module. Fetch it from a peer, and apply the same entry again.
    #[error("module {0} isn't in the module store; fetch it from a peer")]
    ModuleMissing(ModuleHash),
    /// The bytes from the module store don't match the requested hash. Fetch the module again.
    #[error("the module store gave {found} for module {wanted}; fetch it again from a peer")]
    ModuleDamaged {
        /// Hash of the requested module.
        wanted: ModuleHash,
        /// Hash of the returned bytes.
        found: ModuleHash,
    },
    /// The module is invalid or fails to initialize, as it would on any host.
    #[error("the cluster's module is refused: {0}")]
    ModuleRefused(#[from] LoadError),
    /// The genesis entry's limits are out of range.
    #[error("the cluster's limits are refused: {0}")]
    LimitsRefused(String),
    /// The log or the image (snapshot) requires a different wasm engine than this binary's.
    #[error(
        "the cluster's wasm engine is {logged:?}, this program's is {ours:?}; start the program that the cluster runs (after an upgrade the new \
         program goes on from an image that the old one took at the upgrade or later)"
    )]
    EngineMismatch {
        /// The wasm engine that the genesis entry or the image requires.
        logged: String,
        /// The wasm engine of this program.
        ours: String,
    },
    /// The cluster was upgraded to another wasm engine, and only binaries with that engine may apply later entries.
    /// This state machine still serves queries, and can write an image (snapshot).
    #[error(
        "the cluster was upgraded to the wasm engine {awaited:?}, this program's is {ours:?}; start the program of the new engine, which goes on \
         from an image that was taken at the upgrade or later"
    )]
    AwaitsEngine {
        /// The wasm engine to which the cluster was upgraded.
        awaited: String,
        /// The wasm engine of this program.
        ours: String,
    },
    /// The cluster has a higher feature level than this program.
    #[error(
        "the cluster has feature level {needed}, and this program knows levels up to {known}; start this node with the program that the other nodes \
         run, or a newer one"
    )]
    FeatureLevel {
        /// The cluster's feature level.
        needed: u8,
        /// The highest level that this program knows.
        known: u8,
    },
    /// The entry isn't after the last applied one, which is a bug of the caller.
    #[error("entry {given} comes after {applied} was applied")]
    IndexBackwards {
        /// The last applied position.
        applied: Position,
        /// Position of the entry.
        given: Position,
    },
    /// The host can't provide the memory that the logged limits allow the module.
    #[error("host memory: {0}; give the node more memory and start it again")]
    HostMemory(String),
    /// wasmtime failed with an error that isn't a trap.
    #[error("wasm engine: {0}")]
    Engine(String),
    /// The native stack overflowed before the module exhausted its deterministic stack budget
    /// (`docs/internals/decisions.md`): the compiler generated larger frames than expected, or the host has too little
    /// memory for a full-size stack.
    #[error(
        "the native stack ended before the module's calls had used up what they have (docs/internals/decisions.md); keep the module and report it, and start \
         this node with a newer program, on a host with at least 2 GiB of memory and a vm.overcommit_memory other than 2"
    )]
    NativeStack,
    /// During a rollback, a replayed call had a different result than originally. Either the host or its memory is
    /// faulty, or the module isn't deterministic.
    #[error("rollback after a trap: entry {index} came to something else than the first time; rebuild this node")]
    RollbackDiffers {
        /// Log index of the entry whose replay differed.
        index: u64,
    },
    /// The state machine halted earlier, for this reason, and can't continue.
    #[error("halted earlier: {0}")]
    Halted(String),
}

/// The host can't provide memory that the logged limits allow, for the given reason. This halts the state machine or
/// fails a query, and never becomes a log entry's result.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub(crate) struct HostMemoryError(pub(crate) String);

impl From<rustix::io::Errno> for HostMemoryError {
    fn from(error: rustix::io::Errno) -> Self {
        Self(format!("the host can't give the module memory that it may have: {error}"))
    }
}

impl From<HostMemoryError> for Halt {
    fn from(error: HostMemoryError) -> Self {
        Self::HostMemory(error.0)
    }
}
