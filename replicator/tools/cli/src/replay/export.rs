//! `replicator replay --export`: writes a replay to a fixture file.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{BufWriter, Read as _},
    path::Path,
    time::Duration,
};

use anyhow::Context as _;
use bytes::Bytes;
use replicator_machine::{Command, Entry};
use replicator_offline::{FixtureHead, FixtureWriter, Replay};
use replicator_types::{LogIndex, ModuleHash};

use super::state;
use crate::Failure;

/// Applies the entries up to `until`, and writes them with their outcomes to `file`.
pub(super) fn run(replay: &mut Replay<'_>, until: LogIndex, file: &Path) -> Result<Duration, Failure> {
    let out = File::create(file).with_context(|| format!("can't write {}", file.display()))?;
    let mut writer = begin(replay, BufWriter::new(out))?;
    let from = replay.next();
    // Include the modules of rejected activations, since a replay must reject them for the same reason.
    let mut activated = BTreeSet::new();
    let took = state::run(replay, until, "exporting", |_, position, applied| {
        if let Some((Entry { command: Command::Activate { module, .. }, .. }, _)) = applied {
            activated.insert(*module);
        }
        Ok(writer.add(position, applied)?)
    })?;
    let modules = modules(replay, from, activated)?;
    let written = writer.finish(replay.machine(), &modules)?;
    let written = written.into_inner().map_err(std::io::IntoInnerError::into_error);
    written.with_context(|| format!("can't write {}", file.display()))?;
    Ok(took)
}

fn begin(replay: &mut Replay<'_>, out: BufWriter<File>) -> Result<FixtureWriter<BufWriter<File>>, Failure> {
    let (image, mut bytes) = (replay.image(), Vec::new());
    if let Some(at) = image {
        let mut image = replay.history().image(at)?;
        image.read_to_end(&mut bytes).with_context(|| format!("can't read the image at {at}"))?;
    }
    let head = FixtureHead { program: env!("CARGO_PKG_VERSION").to_owned(), image };
    Ok(FixtureWriter::begin(out, &head, &bytes)?)
}

/// Collects the modules that a replay from entry `from` needs: the module active at that entry, and all `activated`
/// later.
fn modules(replay: &mut Replay<'_>, from: LogIndex, activated: BTreeSet<ModuleHash>) -> Result<Vec<Bytes>, Failure> {
    let (source, history) = (replay.modules(), replay.history());
    let begun_with = replay.machine().modules().iter().rfind(|span| span.from.index < from.max(LogIndex(1)));
    let needed: BTreeSet<_> = begun_with.map(|span| span.module).into_iter().chain(activated).collect();
    // A missing module is unlikely here, because the replay stops with the same error when it reaches the activation.
    let bytes = needed.into_iter().map(|hash| source.module(&hash).ok_or_else(|| history.no_module(hash)));
    Ok(bytes.collect::<Result<_, _>>()?)
}
