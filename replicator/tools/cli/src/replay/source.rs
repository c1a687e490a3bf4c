//! Opens the input of a replay: a stopped node's data directory, a saved snapshot, or a fixture (a recorded run).

use std::{
    fs::File,
    io::{Read as _, Seek as _},
    path::Path,
};

use anyhow::Context as _;
use replicator_machine::with_apply_stack;
use replicator_offline::{Fixture, History, InMemoryHistory};
use replicator_storage::SavedSnapshot;

use crate::{
    Failure,
    output::{self, Format},
    stopped,
};

/// Maximum size of a fixture file, which is loaded into memory whole.
const FIXTURE_BYTES_MAX: u64 = 4 << 30;

pub(crate) enum Source {
    Log(Box<dyn History>),
    Fixture(Box<Fixture>),
}

impl Source {
    /// Opens `path` read-only, and prints notes about corrupt parts that were skipped.
    pub(crate) fn open(path: &Path, format: Format) -> Result<Self, Failure> {
        if path.is_dir() {
            let folder = stopped::open(path)?;
            folder.notes().iter().for_each(|note| output::print_remark(format, note));
            return Ok(Self::Log(Box::new(folder)));
        }
        let unreadable = || format!("can't read {}", path.display());
        let mut file = File::open(path).with_context(unreadable)?;
        let mut start = [0; 8];
        let read = file.read(&mut start).with_context(unreadable)?;
        if !Fixture::has_magic(&start[..read]) {
            return Ok(Self::Log(Box::new(SavedSnapshot::open(path).and_then(InMemoryHistory::from_saved_snapshot)?)));
        }
        let bytes = file.metadata().map_or(u64::MAX, |meta| meta.len());
        if bytes > FIXTURE_BYTES_MAX {
            let why = format!("{} has {}, more than any fixture", path.display(), output::bytes(bytes));
            return Err(Failure::Usage(why));
        }
        let mut all = Vec::new();
        file.rewind().and_then(|()| file.read_to_end(&mut all)).with_context(unreadable)?;
        let fixture = Fixture::read(all.into()).with_context(|| path.display().to_string())?;
        Ok(Self::Fixture(Box::new(fixture)))
    }

    pub(crate) fn history(&self) -> &dyn History {
        match self {
            Self::Log(log) => &**log,
            Self::Fixture(fixture) => fixture.history(),
        }
    }
}

/// Runs `work` on a thread with the large stack that the wasm state machine needs.
pub(crate) fn on_machine_thread<T: Send>(work: impl FnOnce() -> Result<T, Failure> + Send) -> Result<T, Failure> {
    with_apply_stack(work).context("can't start a thread for the state machine")?
}
