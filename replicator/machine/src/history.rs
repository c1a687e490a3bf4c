//! The replicated metadata of a cluster: its genesis entry, log time, past and active modules, and wasm engine.

use replicator_module::{
    activation::ActivationRefusal,
    limits::Limit,
    rules::{Rules, first_level},
};
use replicator_runtime::{Halt, Setup, SharedModule, Swap};
use replicator_types::{FEATURE_LEVEL, Lineage, LogIndex, ModuleHash, Position, Seed, is_planted};
use serde::{Deserialize, Serialize};

use crate::entry::Genesis;

/// How many modules the history keeps, each with the position of its activation. Beyond it, the oldest one except the
/// first is dropped. No node has to replay as many activations from its log.
const SPANS_MAX: usize = 1_024;
/// Maximum size of an engine fingerprint, so that a history fits into the first frame of an image.
pub(crate) const ENGINE_BYTES_MAX: usize = 1 << 10;

/// How many activations and limit changes are remembered, so that a repeated entry has no effect. An entry is proposed
/// again if its outcome is unknown. An operator gives far fewer commands in the time in which such a copy may still
/// arrive.
const APPLIED_SEEDS_MAX: usize = 64;

/// A module, and the position from which it was active.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModuleSpan {
    /// Position of the entry that activated the module. The module executes the entries after this position. For the
    /// first module, this is [`Position::default`].
    pub from: Position,
    pub module: ModuleHash,
}

/// When the traces of deleted data were erased ([`Command::Erase`](crate::Command::Erase)).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erasure {
    pub index: LogIndex,
    /// Log time, in microseconds since 1970.
    pub time_us: i64,
}

/// All replicated state except for the module's state, the sessions and the pushes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HistoryMetadata {
    /// The genesis entry, with the current limits.
    pub(crate) genesis: Genesis,
    pub(crate) history: History,
    /// The ids of the cluster's history: the lineage of the genesis entry, followed by those of later recoveries. Never
    /// empty. The last one is current.
    pub(crate) lineages: Vec<Lineage>,
    /// Time of the last entry. Decreases only at a SetBack.
    pub(crate) time_us: i64,
    /// The session clock. Never decreases.
    pub(crate) clock_us: u64,
    /// Time of the last tick, or of genesis.
    pub(crate) ticked_at_us: i64,
    /// The cluster's feature level. Images contain it from level 2 on ([`crate::image`]).
    #[serde(skip, default = "first_level")]
    pub(crate) level: u8,
    /// Limit on the bytes of replies that are stored for all sessions. 0 stands for the default. Images contain it from
    /// level 2 on.
    #[serde(skip)]
    pub(crate) kept_reply_bytes: u64,
    /// The last erasure. Images contain it from level 5 on.
    #[serde(skip)]
    pub(crate) erasure: Erasure,
    /// Whether fetches wait for an operator. Images contain it from level 6 on.
    #[serde(skip)]
    pub(crate) holds_fetches: bool,
}

impl HistoryMetadata {
    pub(crate) fn begin(genesis: Genesis, time_us: i64) -> Self {
        let (history, lineages) = (History::begin(&genesis), vec![genesis.lineage]);
        Self {
            genesis,
            history,
            lineages,
            time_us,
            clock_us: 0,
            ticked_at_us: time_us,
            level: first_level(),
            kept_reply_bytes: 0,
            erasure: Erasure::default(),
            holds_fetches: false,
        }
    }

    #[inline]
    pub(crate) fn lineage(&self) -> Lineage {
        *self.lineages.last().expect("a history has a lineage")
    }

    #[inline]
    pub(crate) const fn rules(&self) -> Rules {
        Rules::at(self.level)
    }

    /// Describes a swap to `incoming` with the present limits, at a feature `level`.
    pub(crate) fn swap(&self, incoming: SharedModule, level: u8, setup: Setup) -> Swap {
        Swap::new(incoming, self.genesis.limits.clone(), self.genesis.app_config.clone(), Rules::at(level), setup)
    }

    /// Checks that this program knows the feature level, and that the limits are in their ranges.
    pub(crate) fn check_supported(&self) -> Result<(), Halt> {
        if self.level > FEATURE_LEVEL {
            return Err(Halt::FeatureLevel { needed: self.level, known: FEATURE_LEVEL });
        }
        self.genesis.limits.validate().map_err(|error| Halt::LimitsRefused(error.to_string()))
    }

    /// Returns the current value of a limit.
    pub(crate) fn limit(&self, limit: Limit) -> u64 {
        self.genesis.limits.get(limit).unwrap_or_else(|| self.kept_reply_bytes_max())
    }

    /// Returns how many bytes of replies may be stored for all sessions together.
    #[inline]
    pub(crate) fn kept_reply_bytes_max(&self) -> u64 {
        let limits = &self.genesis.limits;
        match self.kept_reply_bytes {
            0 => (limits.memory_bytes() as u64 / 4).max(limits.output_bytes.into()),
            bytes => bytes,
        }
    }

    /// Returns times and lineages as numbers for a hash. From feature level 2 on, the level and the limits are
    /// included, because they can change.
    pub(crate) fn clock(&self) -> impl Iterator<Item = u64> {
        let lineages = self.lineages.iter().map(|lineage| lineage.0);
        let limits = Limit::ALL.into_iter().map(|limit| self.limit(limit));
        let raised = [u64::from(self.level)].into_iter().chain(limits).filter(|_| self.rules().changes_limits);
        let raised = raised.chain(self.holds_fetches.then_some(1));
        [self.time_us as u64, self.clock_us, self.ticked_at_us as u64].into_iter().chain(lineages).chain(raised)
    }
}

/// The modules and the engine of a history, as changed by activations and upgrades.
///
/// Invariant: the first span starts at the beginning, the positions ascend, and adjacent spans have different modules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    modules: Vec<ModuleSpan>,
    engine: String,
    /// Seeds of the latest activations, erasures and limit changes, including refused ones, to recognise repeated copies of these
    /// entries.
    applied_seeds: Vec<Seed>,
}

impl History {
    pub(crate) fn begin(genesis: &Genesis) -> Self {
        let first = ModuleSpan { from: Position::default(), module: genesis.module };
        Self { modules: vec![first], engine: genesis.engine.clone(), applied_seeds: Vec::new() }
    }

    /// Checks that the history in an image can have started with `genesis` and reached `position`.
    pub(crate) fn check(&self, genesis: &Genesis, position: Position) -> Result<(), &'static str> {
        let first = ModuleSpan { from: Position::default(), module: genesis.module };
        if self.modules.first() != Some(&first) || self.modules.len() > SPANS_MAX {
            return Err("modules that don't begin with that of the genesis, or too many");
        }
        let forgotten = self.modules.len() >= SPANS_MAX - 1; // `set_active` may have removed the last span.
        let follows = |pair: &[ModuleSpan]| {
            pair[0].from.index < pair[1].from.index
                && pair[0].from.epoch <= pair[1].from.epoch
                && (pair[0].module != pair[1].module || (forgotten && pair[0] == first))
        };
        let last = self.modules.last().map_or(first.from, |span| span.from);
        if !self.modules.windows(2).all(follows) || last.index > position.index || last.epoch > position.epoch {
            return Err("modules that can't have followed one another");
        }
        if self.applied_seeds.len() > APPLIED_SEEDS_MAX {
            return Err("too many orders of activation");
        }
        if self.engine.len() > ENGINE_BYTES_MAX.max(genesis.engine.len()) {
            return Err("an engine with a long name");
        }
        Ok(())
    }

    pub(crate) fn modules(&self) -> &[ModuleSpan] {
        &self.modules
    }

    pub(crate) fn active(&self) -> ModuleHash {
        self.modules.last().expect("there is a first one").module
    }

    /// Checks whether the entry with this `seed` may activate `module` in place of `expected`, as far as the
    /// history can tell.
    pub(crate) fn may_activate(
        &self,
        seed: Seed,
        module: ModuleHash,
        expected: ModuleHash,
    ) -> Result<(), ActivationRefusal> {
        if self.was_applied(seed) {
            return Err(ActivationRefusal::Repeated);
        }
        match self.active() {
            _ if is_planted("repeated-activation") => Ok(()),
            active if active == module => Err(ActivationRefusal::AlreadyActive { module }),
            active if active != expected => Err(ActivationRefusal::Unexpected { active, expected }),
            _ => Ok(()),
        }
    }

    /// Whether an earlier copy of the entry with this seed was applied.
    pub(crate) fn was_applied(&self, seed: Seed) -> bool {
        self.applied_seeds.contains(&seed)
    }

    /// Records that the entry with this seed was applied.
    pub(crate) fn record_applied(&mut self, seed: Seed) {
        if !self.was_applied(seed) {
            if self.applied_seeds.len() == APPLIED_SEEDS_MAX {
                self.applied_seeds.remove(0);
            }
            self.applied_seeds.push(seed);
        }
    }

    /// Makes `module` the active one from `from` on. Tools replace a module without an entry, possibly at the position
    /// of the last activation. The module of that activation has then executed nothing, and is forgotten.
    pub(crate) fn set_active(&mut self, from: Position, module: ModuleHash) {
        if self.modules.len() > 1 {
            self.modules.pop_if(|span| span.from == from);
        }
        if self.active() != module {
            self.record_activation(from, module);
        }
    }

    pub(crate) fn record_activation(&mut self, from: Position, module: ModuleHash) {
        if self.modules.len() == SPANS_MAX {
            self.modules.remove(1);
        }
        self.modules.push(ModuleSpan { from, module });
    }

    pub(crate) fn engine(&self) -> &str {
        &self.engine
    }

    /// Replaces the engine `from` by `to`. Returns false if that is invalid, for example because the entry is a
    /// repeated copy.
    pub(crate) fn upgrade(&mut self, from: &str, to: &str) -> bool {
        let good = self.engine == from && from != to && !to.is_empty() && to.len() <= ENGINE_BYTES_MAX;
        if good {
            to.clone_into(&mut self.engine);
        }
        good
    }

    /// Returns a hash of the history. Equal histories have equal hashes.
    pub(crate) fn hash(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&replicator_types::codec::encode(self))
    }
}

impl replicator_types::codec::Format for History {
    const WHAT: &'static str = "history of modules";
}
