//! Two logs that are damaged at the same time repair each other, and never with a wrong entry.

use replicator_storage::{
    AnchoredEntries, DamagedLog, DiskLog, EntriesUnavailable, EntrySource, Log, PeerEntries, RepairError, StorageError,
};
use replicator_types::{LogIndex, Position};

use crate::{
    crashed::{CrashedLog, crashed, flip},
    scratch::{BLOCK, LOG, open, read_all, restore, segments},
};

/// A peer whose log is damaged too, so that it can't be opened.
struct DamagedPeer(DamagedLog);

impl EntrySource for DamagedPeer {
    fn entries(&mut self, from: LogIndex, to: LogIndex, anchor: Position) -> Result<PeerEntries, EntriesUnavailable> {
        match self.0.matching(from, to, anchor, 200).expect("its files can be read") {
            Some(AnchoredEntries::Held { before, records }) => Ok(PeerEntries { from: "b".into(), before, records }),
            Some(other) => Err(EntriesUnavailable::Never(format!("{other:?}"))),
            None => Err(EntriesUnavailable::NotNow("it must be mended first".into())),
        }
    }
}

/// Every `step`th byte of the log's records, as the number of its segment and its offset in the file.
fn places(log: &CrashedLog, step: usize) -> Vec<(usize, usize)> {
    let segments = segments(&log.files);
    let bytes = |(i, segment): (usize, &crate::scratch::Segment)| {
        (BLOCK + 60..segment.written).step_by(step).map(move |at| (i, at)).collect::<Vec<_>>()
    };
    segments.iter().enumerate().flat_map(bytes).collect()
}

fn damage(log: &CrashedLog, (segment, at): (usize, usize)) {
    let path = &segments(&log.files)[segment].path;
    flip(path, &log.files[path], at * 8);
}

#[test]
fn logs_damaged_at_the_same_time_repair_each_other() {
    let (log, other) = (crashed(&[]), crashed(&[]));
    assert_eq!(log.all, other.all);
    let (mut repaired, mut later, mut never) = (0, 0, 0);
    for theirs in places(&other, 463) {
        damage(&other, theirs);
        let mut peer = DamagedPeer(DamagedLog::read(&other.dir, LOG).unwrap());
        for ours in places(&log, 389) {
            damage(&log, ours);
            match DiskLog::repair_with_peers(&log.dir, LOG, None, &mut peer) {
                Ok(_) => {
                    repaired += 1;
                    let (opened, _) = open(&log.dir).unwrap();
                    let found = read_all(&opened).into_iter().filter(|record| record.position.index.0 > 20);
                    assert!(found.eq(log.all.iter().cloned()), "{ours:?} by a log damaged at {theirs:?}");
                    assert_eq!(opened.ends().last, log.all.last().map(|record| record.position));
                }
                Err(RepairError::NotNow { .. }) => later += 1,
                Err(RepairError::Storage(StorageError::Damaged { .. })) => never += 1,
                Err(error) => panic!("{ours:?} by a log damaged at {theirs:?}: {error}"),
            }
            restore(&log.log_dir, &log.files);
        }
        restore(&other.log_dir, &other.files);
    }
    println!("mended: {repaired}, only after the other log: {later}, the same entry lost in both: {never}");
    assert!(repaired > 10 * (later + never), "{repaired} {later} {never}");
}
