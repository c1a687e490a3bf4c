//! The reasons for which a node stops applying entries.

use replicator_module::load::LoadError;
use replicator_types::{ModuleHash, Position};

/// An error that is fatal to this node, and never a logged result. The node stops applying entries and reports it.
///
/// After [`Halt::ModuleMissing`], [`Halt::ModuleDamaged`], [`Halt::IndexBackwards`], [`Halt::AwaitsEngine`] and every
/// halt at genesis, the machine is unchanged. The same entry can be applied again once the cause is removed. After any
/// other halt, the machine only returns [`Halt::Halted`], and must be rebuilt from an image or a peer.
#[derive(Debug, thiserror::Error)]
pub enum Halt {
    /// The module store doesn't have the module. Fetch it from a peer, and apply the same entry again.
    #[error("module {0} isn't in the module store; fetch it from a peer")]
    ModuleMissing(ModuleHash),
    /// The module store returned other bytes than requested. Fetch the module again.
    #[error("the module store gave {found} for module {wanted}; fetch it again from a peer")]
    ModuleDamaged {
        /// Hash of the requested module.
        wanted: ModuleHash,
        /// Hash of the returned bytes.
        found: ModuleHash,
    },
    /// The module of the genesis entry can't run on any host.
    #[error("the cluster's module is refused: {0}")]
    ModuleRefused(#[from] LoadError),
    /// The genesis entry's limits are out of range.
    #[error("the cluster's limits are refused: {0}")]
    LimitsRefused(String),
    /// The history or the image needs another wasm engine than this program has.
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
    /// The cluster was upgraded to another wasm engine, and only programs with that engine apply the entries after the
    /// upgrade. This machine still answers queries, and can write an image.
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
    /// Calls needed more native stack than calculated (`docs/internals/decisions.md`): this host's compiler has generated larger
    /// frames than expected, or the host has too little memory for a whole stack.
    #[error(
        "the native stack ended before the module's calls had used up what they have (docs/internals/decisions.md); keep the module and report it, and start \
         this node with a newer program, on a host with at least 2 GiB of memory and a vm.overcommit_memory other than 2"
    )]
    NativeStack,
    /// After a trap, the calls since the last copy of the state are repeated, and one had another result than the first
    /// time. Either the host or its memory is broken, or the module isn't deterministic.
    #[error("rollback after a trap: entry {index} came to something else than the first time; rebuild this node")]
    RollbackDiffers {
        /// Log index of the entry whose repeated call had another result.
        index: u64,
    },
    /// The machine has halted earlier, and can't continue.
    #[error("halted earlier: {0}")]
    Halted(String),
}

/// The host can't provide memory that the logged limits allow. The message says why. This halts the machine, and never
/// becomes a result.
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
