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

/// Maximum length of the module history. At the limit, the oldest span except the first is dropped. No node has to
/// replay this many activations from its log.
const SPANS_MAX: usize = 1_024;
/// Maximum length of a wasm engine fingerprint, so that the history fits in an image's first frame.
pub(crate) const ENGINE_BYTES_MAX: usize = 1 << 10;

/// Number of recent activations, erasures, and changes of limits or configuration that are remembered for
/// deduplication. An entry with an unknown outcome is proposed again, so duplicates occur. Operators issue far fewer
/// commands than this while a duplicate can still arrive.
const APPLIED_SEEDS_MAX: usize = 64;

/// A module, and the position from which it was active.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModuleSpan {
    /// Position of the entry that activated the module. The module executes the entries after this position. For the
    /// first module, this is [`Position::default`].
    pub from: Position,
    pub module: ModuleHash,
}

/// Log index and time of an erasure of deleted data's remnants ([`Command::Erase`](crate::Command::Erase)).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Erasure {
    pub index: LogIndex,
    /// Log time, in microseconds since 1970.
    pub time_us: i64,
}

/// The replicated state other than the module's state, the running digest and the tables (sessions, logins, fetches and
/// pushes). Stored in an image's head.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HistoryMetadata {
    /// The genesis entry, with the current limits and configuration.
    pub(crate) genesis: Genesis,
    pub(crate) history: History,
    /// The cluster's lineages (history ids): the genesis entry's lineage, then one per recovery or restore. Never
    /// empty. The last is current.
    pub(crate) lineages: Vec<Lineage>,
    /// Log time, in microseconds since 1970. Decreases only at a `SetBack` entry.
    pub(crate) time_us: i64,
    /// The session clock, by which sessions expire. Only ticks advance it, and it never decreases.
    pub(crate) clock_us: u64,
    /// Log time of the last tick, or of the genesis entry before the first tick.
    pub(crate) ticked_at_us: i64,
    /// The cluster's feature level. Images contain it from level 2 on ([`crate::image`]).
    #[serde(skip, default = "first_level")]
    pub(crate) level: u8,
    /// The [`Limit::KeptReplyBytes`] limit, or 0 for its default. Images contain it from level 2 on.
    #[serde(skip)]
    pub(crate) kept_reply_bytes: u64,
    /// The last erasure. Images contain it from level 5 on.
    ///
    /// No state hash covers it, and adding it would need a feature level. It affects no outcome, and the running digest
    /// covers the position and outcome of each erasure.
    #[serde(skip)]
    pub(crate) erasure: Erasure,
    /// True while the sending of fetches is suspended. Images contain it from level 6 on.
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

    /// Builds a swap to `incoming` with the current limits and configuration, under the rules of feature `level`.
    pub(crate) fn swap(&self, incoming: SharedModule, level: u8, setup: Setup) -> Swap {
        Swap::new(incoming, self.genesis.limits.clone(), self.genesis.app_config.clone(), Rules::at(level), setup)
    }

    /// Checks that this binary supports the feature level, and that the limits are in range.
    pub(crate) fn check_supported(&self) -> Result<(), Halt> {
        if self.level > FEATURE_LEVEL {
            return Err(Halt::FeatureLevel { needed: self.level, known: FEATURE_LEVEL });
        }
        self.genesis.limits.validate().map_err(|error| Halt::LimitsRefused(error.to_string()))
    }

    pub(crate) fn limit(&self, limit: Limit) -> u64 {
        self.genesis.limits.get(limit).unwrap_or_else(|| self.kept_reply_bytes_max())
    }

    /// Returns the effective [`Limit::KeptReplyBytes`] limit: the budget for the stored replies of all sessions.
    #[inline]
    pub(crate) fn kept_reply_bytes_max(&self) -> u64 {
        let limits = &self.genesis.limits;
        match self.kept_reply_bytes {
            0 => (limits.memory_bytes() as u64 / 4).max(limits.output_bytes.into()),
            bytes => bytes,
        }
    }

    /// Returns the clocks, the lineages and the fetch suspension flag as input for a state hash. From feature level 2
    /// on, also the level and the limits, which can then change.
    pub(crate) fn clock(&self) -> impl Iterator<Item = u64> {
        let lineages = self.lineages.iter().map(|lineage| lineage.0);
        let limits = Limit::ALL.into_iter().map(|limit| self.limit(limit));
        let raised = [u64::from(self.level)].into_iter().chain(limits).filter(|_| self.rules().changes_limits);
        let raised = raised.chain(self.holds_fetches.then_some(1));
        [self.time_us as u64, self.clock_us, self.ticked_at_us as u64].into_iter().chain(lineages).chain(raised)
    }
}

/// The modules that have been active, and the current wasm engine.
///
/// Invariant: the first span starts at [`Position::default`], and positions ascend. Adjacent spans have different
/// modules, except across the gap that [`SPANS_MAX`] leaves after the first span.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    modules: Vec<ModuleSpan>,
    engine: String,
    /// Seeds of the latest activations, erasures, and changes of limits or configuration, including rejected ones,
    /// oldest first. A repeated seed identifies a duplicate entry.
    applied_seeds: Vec<Seed>,
}

impl History {
    pub(crate) fn begin(genesis: &Genesis) -> Self {
        let first = ModuleSpan { from: Position::default(), module: genesis.module };
        Self { modules: vec![first], engine: genesis.engine.clone(), applied_seeds: Vec::new() }
    }

    /// Validates a history read from an image, which must start with `genesis` and end at or before `position`.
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

    /// Checks that the entry with `seed` isn't a duplicate, that `module` isn't already active, and that `expected` is.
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

    /// True if the entry with `seed` is a duplicate of one of the last [`APPLIED_SEEDS_MAX`] recorded entries.
    pub(crate) fn was_applied(&self, seed: Seed) -> bool {
        self.applied_seeds.contains(&seed)
    }

    /// Remembers `seed` for [`Self::was_applied`], evicting the oldest seed at the limit.
    pub(crate) fn record_applied(&mut self, seed: Seed) {
        if !self.was_applied(seed) {
            if self.applied_seeds.len() == APPLIED_SEEDS_MAX {
                self.applied_seeds.remove(0);
            }
            self.applied_seeds.push(seed);
        }
    }

    /// Records `module` as active from position `from`. Offline tools swap without a log entry, possibly at the
    /// position of the last activation. That activation's span is then removed, because its module has executed
    /// nothing.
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

    /// Compare-and-swap on the wasm engine fingerprint. Returns false if `from` isn't current, as for a duplicate
    /// entry, or if `to` is unchanged, empty or too long.
    pub(crate) fn upgrade(&mut self, from: &str, to: &str) -> bool {
        let good = self.engine == from && from != to && !to.is_empty() && to.len() <= ENGINE_BYTES_MAX;
        if good {
            to.clone_into(&mut self.engine);
        }
        good
    }

    pub(crate) fn hash(&self) -> u64 {
        xxhash_rust::xxh3::xxh3_64(&replicator_types::codec::encode(self))
    }
}

impl replicator_types::codec::Format for History {
    const WHAT: &'static str = "history of modules";
}
