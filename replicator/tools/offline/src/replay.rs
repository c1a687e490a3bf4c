//! Replays a log on a state machine up to an index, starting from the genesis entry or from an image.

use std::sync::Arc;

use replicator_machine::{AppliedEntry, Command, Entry, Halt, ImageError, Machine, ModuleSource, engine_fingerprint};
use replicator_types::{LogIndex, ModuleHash, Position};

use crate::{History, ModuleState, OfflineError, Tally};

/// Approximate limit on the log bytes read per batch.
pub(crate) const READ_BYTES_MAX: usize = 4 << 20;

/// Reports the progress of a replay. It is called after each batch of entries, with the index of the next entry.
pub type Progress<'a> = &'a mut dyn FnMut(LogIndex);

/// A replay in progress: a state machine, and the history whose entries are applied to it.
pub struct Replay<'h> {
    history: &'h dyn History,
    modules: Arc<dyn ModuleSource>,
    pub(crate) machine: Machine,
    /// A module to substitute for the recorded module, and whether to apply the log's later module swaps.
    instead: Option<(ModuleHash, bool)>,
    /// The image that the machine was restored from.
    image: Option<Position>,
    next: LogIndex,
    tally: Tally,
    notes: Vec<String>,
}

impl<'h> Replay<'h> {
    /// Creates a replay with an empty state machine, positioned before the log's first entry.
    pub(crate) fn new(history: &'h dyn History, modules: Arc<dyn ModuleSource>) -> Self {
        let (machine, tally, notes) = (Machine::new(Arc::clone(&modules)), Tally::default(), Vec::new());
        Self { history, modules, machine, instead: None, image: None, next: LogIndex(0), tally, notes }
    }

    /// Restores a state machine from the newest intact image at or below `until`, or starts at the log's beginning.
    /// Corrupt images are skipped, and listed in [`Self::notes`].
    ///
    /// # Errors
    /// [`OfflineError::Unreachable`] if there is no such image and the log begins later; [`OfflineError::Beyond`] if
    /// the history ends before `until`; [`OfflineError::Empty`] if it is empty; [`OfflineError::NoModule`],
    /// [`OfflineError::CorruptModule`], [`OfflineError::Image`] or [`OfflineError::Storage`] if an intact image can't
    /// be used.
    pub fn begin(
        history: &'h dyn History,
        until: LogIndex,
        modules: Arc<dyn ModuleSource>,
    ) -> Result<Self, OfflineError> {
        let last = history.last().ok_or(OfflineError::Empty)?.index;
        if until > last {
            return Err(OfflineError::Beyond { wanted: until, last });
        }
        let mut replay = Self::new(history, modules);
        let (images, mut damage) = (history.images(), Vec::new());
        for position in images.iter().rev().copied().filter(|image| image.index <= until) {
            match replay.restore(position) {
                Ok(machine) => {
                    (replay.machine, replay.image, replay.next) = (machine, Some(position), position.index.next());
                    replay.compare_with_cluster(position)?;
                    return Ok(replay);
                }
                // A replay from an older image would need the same module.
                Err(error @ OfflineError::CorruptModule { .. }) => return Err(error),
                Err(error) if error.is_damage() => {
                    replay.notes.push(format!("{error}; going on without it"));
                    damage.push(error);
                }
                Err(error) => return Err(error),
            }
        }
        match history.purged() {
            None => Ok(replay),
            Some(purged) => {
                let first_image = images.first().map(|image| image.index);
                Err(OfflineError::Unreachable { wanted: until, purged: purged.index, first_image, damage })
            }
        }
    }

    /// Substitutes `module` for the genesis entry's module. If `swaps` is false, the log's module swaps are skipped, so
    /// `module` runs to the end.
    pub(crate) fn with_module(self, module: ModuleHash, swaps: bool) -> Self {
        Self { instead: Some((module, swaps)), ..self }
    }

    fn restore(&self, position: Position) -> Result<Machine, OfflineError> {
        let unusable = |source| OfflineError::Image { position, source };
        let mut image = self.history.image(position)?;
        let machine = Machine::from_image(&mut *image, Arc::clone(&self.modules)).map_err(|source| match source {
            ImageError::Refused(Halt::ModuleMissing(hash)) => self.history.no_module(hash),
            source => unusable(source),
        })?;
        // Read to EOF, which verifies the image's checksum.
        match std::io::copy(&mut image, &mut std::io::sink()) {
            Ok(0) => Ok(machine),
            Ok(more) => {
                let what = format!("{more} bytes follow its end");
                Err(unusable(ImageError::Malformed { offset: 0, what }))
            }
            Err(source) => Err(unusable(ImageError::Read { offset: 0, source })),
        }
    }

    /// The image that the machine was restored from. `None` if the replay started at the log's beginning.
    #[must_use]
    pub const fn image(&self) -> Option<Position> {
        self.image
    }

    #[must_use]
    pub const fn next(&self) -> LogIndex {
        self.next
    }

    pub const fn machine(&mut self) -> &mut Machine {
        &mut self.machine
    }

    /// Exports the module's logical snapshot. `progress` gets the number of bytes written so far.
    ///
    /// # Errors
    /// [`OfflineError::ModuleRefused`] if the module fails, and [`OfflineError::Empty`] before the genesis entry.
    pub fn module_state(&mut self, progress: &mut dyn FnMut(u64)) -> Result<ModuleState, OfflineError> {
        ModuleState::of(&mut self.machine, &*self.modules, progress)
    }

    /// Statistics of the entries applied so far.
    #[must_use]
    pub const fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Problems that didn't stop the replay, such as corrupt images.
    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    #[must_use]
    pub const fn history(&self) -> &'h dyn History {
        self.history
    }

    #[must_use]
    pub fn modules(&self) -> Arc<dyn ModuleSource> {
        Arc::clone(&self.modules)
    }

    /// Applies all entries up to and including `until`. After every entry, calls `each` with the state machine and the
    /// entry's result, which is `None` for replication-internal entries.
    ///
    /// # Errors
    /// If an entry is missing or can't be read or applied, or if `each` returns an error.
    pub fn run<E: From<OfflineError>>(
        &mut self,
        until: LogIndex,
        progress: Progress<'_>,
        mut each: impl FnMut(&mut Machine, Position, Option<(&Entry, &AppliedEntry)>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.run_around(
            until,
            progress,
            |_, _| Ok(()),
            |machine, position, applied, _| each(machine, position, applied),
        )
    }

    /// Like [`run`](Self::run), but also calls `before` with each entry that is about to be applied. The return value
    /// of `before` is passed to `each`.
    pub(crate) fn run_around<T, E: From<OfflineError>>(
        &mut self,
        until: LogIndex,
        progress: Progress<'_>,
        mut before: impl FnMut(&mut Machine, &Entry) -> Result<T, OfflineError>,
        mut each: impl FnMut(&mut Machine, Position, Option<(&Entry, &AppliedEntry)>, Option<T>) -> Result<(), E>,
    ) -> Result<(), E> {
        while self.next <= until {
            let batch = self.history.entries(self.next, until.next(), READ_BYTES_MAX)?;
            if batch.is_empty() {
                return Err(OfflineError::Missing(self.next).into());
            }
            for logged in batch {
                let position = logged.position;
                if position.index != self.next {
                    return Err(OfflineError::Missing(self.next).into());
                }
                let entry = logged.decode()?.and_then(|entry| self.adapt_entry(entry));
                let found = entry.as_ref().map(|entry| before(&mut self.machine, entry)).transpose()?;
                let applied = entry.as_ref().map(|entry| self.apply(position, entry)).transpose()?;
                if applied.is_none() {
                    self.machine.skip(position);
                    self.tally.add_internal();
                }
                self.compare_with_cluster(position)?;
                self.next = position.index.next();
                each(&mut self.machine, position, entry.as_ref().zip(applied.as_ref()), found)?;
            }
            progress(self.next);
        }
        Ok(())
    }

    /// Checks the machine against the digests that the history has recorded for `position`.
    fn compare_with_cluster(&mut self, position: Position) -> Result<(), OfflineError> {
        for recorded in self.history.recorded_digests(position.index) {
            let checkpoint = recorded.checkpoint.map_or(Ok(None), |_| self.machine.checkpoint());
            let checkpoint = checkpoint.map_err(|source| OfflineError::Halt { position, source })?;
            if (self.machine.digest(), checkpoint) != (recorded.digest, recorded.checkpoint) {
                return Err(OfflineError::Differs(position.index));
            }
        }
        Ok(())
    }

    /// Rewrites `entry` for the substituted module, if there is one. Returns `None` if the entry must be skipped.
    fn adapt_entry(&self, mut entry: Entry) -> Option<Entry> {
        let Some((module, swaps)) = self.instead else { return Some(entry) };
        match &mut entry.command {
            Command::Genesis(genesis) => (genesis.module, genesis.engine) = (module, engine_fingerprint()),
            Command::Activate { .. } if !swaps => return None,
            _ => {}
        }
        Some(entry)
    }

    fn apply(&mut self, position: Position, entry: &Entry) -> Result<AppliedEntry, OfflineError> {
        let applied =
            self.machine.apply(position, entry).map(AppliedEntry::without_parts).map_err(|source| match source {
                Halt::ModuleMissing(hash) => self.history.no_module(hash),
                source => OfflineError::Halt { position, source },
            })?;
        self.tally.add(entry, &applied);
        Ok(applied)
    }

    /// Applies all entries up to `until`.
    ///
    /// # Errors
    /// If an entry is missing or can't be read or applied.
    pub fn run_to(&mut self, until: LogIndex, progress: Progress<'_>) -> Result<(), OfflineError> {
        self.run(until, progress, |_, _, _| Ok(()))
    }
}
