//! `replicator snapshot save --until`: rebuilds the state of a point in time from an older image and the log after it.

use std::path::Path;

use anyhow::{Context as _, anyhow};
use jiff::{fmt::temporal::Pieces, tz::Offset};
use replicator_environment::Environment;
use replicator_machine::Machine;
use replicator_offline::{History, PointInTime, Replay};
use replicator_storage::{
    ImageInfo, ImageStoreOptions, NodeDir, SavedOrigin, SavedSnapshotHead, SavedSnapshotSource, SavedSnapshotWriter,
    StorageError,
};
use replicator_types::{ClusterId, LogIndex};

use super::save::copy;
use crate::{
    Failure,
    new_file::{UNFINISHED, folder_of},
    output::{self, Format},
    replay::{source::on_machine_thread, state},
};

/// Parses a time, such as `2026-12-22 14:05`, `2026-12-22 14:05:30 UTC` or `2026-12-22T15:05:30.5+01:00`. Returns
/// microseconds since 1970.
pub(crate) fn parse_time(text: &str) -> Result<i64, String> {
    let help = "write a time in UTC, as in \"2026-12-22 14:05:30\", or with an offset, as in 2026-12-22T15:05:30+01:00";
    parse(text).ok_or_else(|| help.to_owned())
}

fn parse(text: &str) -> Option<i64> {
    let pieces = Pieces::parse(text.trim().trim_end_matches("UTC").trim_end()).ok()?;
    // A zone such as `[Europe/Berlin]` would need a time zone database, unless the offset is given too.
    let offset = pieces.to_numeric_offset().or(pieces.time_zone_annotation().is_none().then_some(Offset::UTC))?;
    Some(offset.to_timestamp(pieces.date().to_datetime(pieces.time()?)).ok()?.as_microsecond())
}

/// Saves the state that `history` had at `time_us` to `file`. `origin` is the cluster, name and mode of its node.
///
/// # Errors
/// [`Failure::Usage`] if the history doesn't reach back to that time, or ends before it.
pub(super) fn save(
    history: &dyn History,
    time_us: i64,
    origin: (ClusterId, &str, &str),
    file: &Path,
    format: Format,
) -> Result<SavedSnapshotHead, Failure> {
    let (last, last_us, next_us) = find_last_entry(history, time_us)?;
    let saved = save_at(history, last, origin, file, format)?;
    let (last_time, next_time) = (output::utc(last_us), output::utc(next_us));
    output::print_remark(
        format,
        &format!(
            "entry {last} of {last_time} is the last one in the snapshot. The next one, of {next_time}, is left out"
        ),
    );
    Ok(saved)
}

/// Saves the state after the entry `last` to `file`.
pub(crate) fn save_at(
    history: &dyn History,
    last: LogIndex,
    (cluster, node, mode): (ClusterId, &str, &str),
    file: &Path,
    format: Format,
) -> Result<SavedSnapshotHead, Failure> {
    on_machine_thread(|| {
        let mut replay = Replay::begin(history, last, history.modules())?;
        replay.notes().iter().for_each(|note| output::print_remark(format, note));
        state::run(&mut replay, last, "replaying", |_, _, _| Ok(()))?;
        let origin = SavedOrigin {
            node: node.to_owned(),
            mode: mode.to_owned(),
            program: env!("CARGO_PKG_VERSION").to_owned(),
            saved_us: Environment::real().clock.now_us(),
        };
        let created_us = replay.machine().time().map_or(0, |time| time.now_us);
        write(replay.machine(), history, cluster, created_us, origin, file)
    })
}

/// Finds the last entry written at or before `time_us`. Returns its index and time, and the time of the next entry.
fn find_last_entry(history: &dyn History, time_us: i64) -> Result<(LogIndex, i64, i64), Failure> {
    Err(Failure::Usage(match PointInTime::find(history, time_us)? {
        PointInTime::Within { last, last_us, next_us } => return Ok((last, last_us, next_us)),
        PointInTime::TooEarly { first_us } => format!("its log begins later, at {}", output::utc(first_us)),
        PointInTime::TooLate { last_us: Some(last_us) } => {
            format!("its log ends earlier, at {}", output::utc(last_us))
        }
        PointInTime::TooLate { last_us: None } => "it has no log after its image".to_owned(),
    }))
}

/// Adds advice to the usage error for a `time_us` that the log doesn't cover.
pub(super) fn explain(time_us: i64, failure: Failure) -> Failure {
    let Failure::Usage(why) = failure else { return failure };
    let wanted = output::utc(time_us);
    Failure::Usage(format!(
        "the state of {wanted} can't be rebuilt. {why}. For an older state, restore an older backup; for the present one, leave --until out"
    ))
}

/// Writes the state of `machine` to `file`, with the modules that a new cluster needs.
fn write(
    machine: &mut Machine,
    history: &dyn History,
    cluster: ClusterId,
    created_us: i64,
    origin: SavedOrigin,
    file: &Path,
) -> Result<SavedSnapshotHead, Failure> {
    let Some(&lineage) = machine.lineages().last() else {
        return Err(anyhow!("the cluster didn't exist yet at that time").into());
    };
    let active = machine.active_module().unwrap_or_default();
    let previous = machine.modules().iter().rev().map(|span| span.module).find(|module| *module != active);
    let module = history.modules().module(&active).ok_or_else(|| history.no_module(active))?;
    // Without the previous module, the new cluster works, but can't roll back.
    let previous = previous.and_then(|previous| history.modules().module(&previous));

    // Only a data directory can store an image, so create a temporary one beside `file`.
    let mut scratch = tempfile::Builder::new();
    scratch.prefix(UNFINISHED.0).suffix(UNFINISHED.1);
    let scratch = scratch.tempdir_in(folder_of(file)).context("can't create a folder for the state")?;
    let store = NodeDir::open(scratch.path(), &origin.node)?.snapshots("snapshots", ImageStoreOptions::default())?;
    let image = machine.image()?;
    let position = image.position();
    let mut writer = store.begin(ImageInfo {
        position,
        lineage,
        cluster,
        module: active,
        engine: image.engine().to_owned(),
        digest: image.digest().0.into(),
        extra: Vec::new(), // The members of the old group. A restore replaces them.
        created_us,
    })?;
    let written = image.write_to(&mut writer);
    written.map_err(|error| error.downcast::<StorageError>().map_or_else(Failure::from, Failure::from))?;
    writer.finish()?;
    let modules = [module].into_iter().chain(previous).collect();
    let source = SavedSnapshotSource::new(store.data_file(position)?, modules, origin);
    let mut writer = SavedSnapshotWriter::begin(file, true)?;
    copy(&source, &mut writer)?;
    Ok(writer.finish()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_parsed_with_their_offset() {
        let expected = Ok(1_797_763_111_000_000);
        for text in [
            "2026-12-20 10:38:31",
            "2026-12-20 10:38:31 UTC",
            "2026-12-20T10:38:31Z",
            "2026-12-20T10:38:31.000000999Z",
            "2026-12-20T12:08:31+01:30",
            "2026-12-20T05:38:31-05:00",
        ] {
            assert_eq!(parse_time(text), expected, "{text}");
        }
        assert_eq!(parse_time("2026-12-20 10:38"), Ok(1_797_763_080_000_000));
        assert_eq!(parse_time("1970-01-01 00:00:00.25"), Ok(250_000));
        for text in [
            "",
            "10:38",
            "2026-12-20",
            "2026-13-20 10:38",
            "2026-12-20 25:00",
            "2026-12-20 10:38 CET",
            "2026-12-20 10:38--128:00",
            "2026-12-20 10:38[Europe/Berlin]",
            "1 h ago",
        ] {
            assert!(parse_time(text).is_err_and(|why| why.contains("UTC")), "{text}");
        }
    }
}
