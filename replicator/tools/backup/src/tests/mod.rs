//! Damages and prunes a small store in a folder. Whatever is then restored must be what the original machine had.

mod accidents;
mod bucket;
mod following;
mod world;

use std::{
    fs,
    path::PathBuf,
    sync::{Arc, LazyLock},
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use replicator_machine::{Command, Entry, Genesis, Limits, Machine, engine_fingerprint};
use replicator_offline::{History as _, HistoryEntry, Modules, RecordedDigest, Replay};
use replicator_storage::{ImageInfo, ImageStoreOptions, NodeDir};
use replicator_types::{ClusterId, Digest, Lineage, LogIndex, Position, Seed};
use tempfile::TempDir;

use crate::{
    Access, Catalog, Goal, HistoryId, Store, Verdict, download,
    names::{BaseName, Gap, ObjectName, PieceName, engine_id},
    piece::Piece,
    prune::prune,
    verify,
};

const HISTORY: HistoryId = HistoryId { cluster: ClusterId([1; 16]), lineage: Lineage(2) };
const LAST: u64 = 18;
const BASES: [u64; 3] = [2, 5, 14];
/// Two of the pieces overlap, and one reaches across a base.
const PIECES: [(u64, u64); 7] = [(3, 3), (4, 6), (7, 8), (7, 9), (10, 10), (15, 16), (17, LAST)];
/// The first gap is the mark that release 0.6 wrote at the beginning.
const GAPS: [Gap; 2] = [Gap { first: 0, last: 2 }, Gap { first: 11, last: 14 }];

static GUEST: LazyLock<Bytes> =
    LazyLock::new(|| wat::parse_str(include_str!("../../../../machine/tests/machine/guest.wat")).unwrap().into());

fn genesis(HistoryId { cluster, lineage }: HistoryId) -> Genesis {
    Genesis {
        cluster,
        lineage,
        module: Modules::default().add(GUEST.clone()),
        app_config: Bytes::new(),
        limits: Limits { request_bytes: 100, memory_pages: 8, ..Limits::default() },
        engine: engine_fingerprint(),
    }
}

fn new_machine() -> Machine {
    let mut modules = Modules::default();
    modules.add(GUEST.clone());
    Machine::new(Arc::new(modules))
}

/// Returns the index and the hash of the restored state.
async fn restore(store: &Store, history: HistoryId, goal: Goal) -> anyhow::Result<(u64, Digest)> {
    let download = download(store, history, goal, &|_, _| {}).await?;
    let end = LogIndex(download.end.log_index);
    let mut replay = Replay::begin(&download.history, end, download.history.modules())?;
    replay.run_to(end, &mut |_| {})?;
    Ok((end.0, replay.machine().state_hash()))
}

const fn time_of(index: u64) -> i64 {
    1_000 * index as i64
}

struct Backup {
    folder: TempDir,
    store: Store,
    /// The hash of the whole state after each entry.
    states: Vec<Digest>,
}

impl Backup {
    /// Runs a machine, and stores its history. `change` may alter each piece first.
    async fn new(change: impl Fn(&mut Piece)) -> Self {
        Self::with_entries(|_, _| {}, change).await
    }

    /// Like [`Self::new`], and `choose` may alter each entry before the machine gets it.
    async fn with_entries(choose: impl Fn(u64, &mut Entry), change: impl Fn(&mut Piece)) -> Self {
        let mut times = Vec::new();
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(folder.path(), &Access::default(), false).unwrap();
        let (mut machine, mut log, mut states) = (new_machine(), Vec::new(), Vec::new());
        store.create_folder(HISTORY).await.unwrap();
        for index in 0..=LAST {
            let command = match index {
                0 => Command::Genesis(Box::new(genesis(HISTORY))),
                _ if index % 2 == 0 => Command::Tick,
                _ => Command::OpenSession { ttl_us: 0 },
            };
            let (position, mut entry) =
                (Position::new(1, index), Entry { time_us: time_of(index), seed: Seed([3; 16]), command });
            choose(index, &mut entry);
            machine.apply(position, &entry).unwrap();
            times.push(machine.time().unwrap().now_us);
            let checkpoint = machine.checkpoint().unwrap().filter(|_| index % 2 == 0);
            let recorded = RecordedDigest { index: position.index, digest: machine.digest(), checkpoint };
            log.push((HistoryEntry { position, entry: Some(entry.encode().into()) }, recorded));
            states.push(machine.state_hash());
            if BASES.contains(&index) {
                put_base(&store, &mut machine, index).await;
            }
        }
        for (first, last) in PIECES {
            let (entries, digests) = log[first as usize..=last as usize].iter().cloned().unzip();
            let mut piece = Piece { entries, digests, module: None };
            change(&mut piece);
            store
                .put(
                    HISTORY,
                    ObjectName::Piece(PieceName { first, last, time_us: times[last as usize] }),
                    &piece.encode(),
                )
                .await
                .unwrap();
        }
        for gap in GAPS {
            store.put(HISTORY, ObjectName::Gap(gap), &[]).await.unwrap();
        }
        Self { folder, store, states }
    }

    /// Stores `base` again under `seal`, as uploaded on `day`.
    async fn copy_base(&self, base: BaseName, seal: u64, day: u64) -> BaseName {
        let copy = BaseName { seal, ..base };
        for part in 1..=base.parts {
            let content = self.store.get(HISTORY, ObjectName::Part(base, part)).await.unwrap();
            self.store.put(HISTORY, ObjectName::Part(copy, part), &content).await.unwrap();
            let file = fs::File::open(self.path(ObjectName::Part(copy, part))).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_hours(24 * day)).unwrap();
        }
        copy
    }

    fn path(&self, name: ObjectName) -> PathBuf {
        self.folder.path().join(format!("{HISTORY}/{name}"))
    }

    async fn catalog(&self) -> Catalog {
        Catalog::read(&self.store, HISTORY).await.unwrap()
    }

    /// Returns the index of the restored state, which must be that of the original machine.
    async fn restore(&self, goal: Goal) -> anyhow::Result<u64> {
        let (index, state) = restore(&self.store, HISTORY, goal).await?;
        assert_eq!(state, self.states[index as usize]);
        Ok(index)
    }

    /// Verifies the store, and checks that exactly the times of the verdict can be restored.
    async fn verify(&self, case: &str) -> (Verdict, Vec<(u64, u64)>) {
        let verdict = verify(&self.store, &self.catalog().await, i64::MIN, &|_, _| {}).await.unwrap();
        let spans = Vec::from_iter(verdict.spans.iter().map(|span| (span.first.log_index, span.last.log_index)));
        for index in 0..=LAST + 1 {
            let is_promised = spans.iter().any(|(first, last)| (*first..=*last).contains(&index));
            let restored = self.restore(Goal::Time(time_of(index))).await;
            assert_eq!(restored.as_ref().ok(), is_promised.then_some(&index), "{case}: {spans:?}, {restored:?}");
        }
        (verdict, spans)
    }
}

fn saved_snapshot(machine: &mut Machine, history: HistoryId) -> Vec<u8> {
    let (folder, image) = (tempfile::tempdir().unwrap(), machine.image().unwrap());
    let dir = NodeDir::open(folder.path(), "n1").unwrap();
    let info = ImageInfo {
        position: image.position(),
        lineage: history.lineage,
        cluster: history.cluster,
        module: image.module(),
        engine: engine_fingerprint(),
        digest: image.digest().0.into(),
        extra: Vec::new(),
        created_us: 0,
    };
    dir.modules().unwrap().put(&GUEST).unwrap();
    let mut writer = dir.snapshots("snapshots", ImageStoreOptions::default()).unwrap().begin(info).unwrap();
    image.write_to(&mut writer).unwrap();
    writer.finish().unwrap();
    drop(dir);
    let (source, mut file) = (NodeDir::saved(folder.path(), None, "test", 0).unwrap().unwrap(), Vec::new());
    while (file.len() as u64) < source.bytes() {
        file.extend(source.read_at(file.len() as u64, 1 << 20).unwrap().bytes);
    }
    file
}

/// Stores the state of `machine`, which has applied the entry `index`, as a base of two parts.
async fn put_base(store: &Store, machine: &mut Machine, index: u64) {
    let file = saved_snapshot(machine, HISTORY);
    let base = BaseName {
        index,
        time_us: time_of(index),
        digest: machine.digest().0,
        engine: engine_id(&engine_fingerprint()),
        seal: 7,
        parts: 2,
    };
    for (part, content) in (1..).zip([&file[..100], &file[100..]]) {
        store.put(HISTORY, ObjectName::Part(base, part), content).await.unwrap();
    }
}

#[tokio::test]
async fn intact_store_restores_all_times_outside_its_gap() {
    let backup = Backup::new(|_| {}).await;
    let (verdict, spans) = backup.verify("intact").await;
    assert_eq!((verdict.faults.len(), spans), (0, vec![(2, 10), (14, LAST)]));
    assert_eq!(backup.catalog().await.spans(), verdict.spans);
    assert_eq!(backup.restore(Goal::Newest).await.unwrap(), LAST);
    assert_eq!(backup.restore(Goal::Time(time_of(4) - 1)).await.unwrap(), 3);
    for (time_us, why) in [(1_999, "begins later"), (10_001, "has a gap until"), (18_001, "ends earlier")] {
        let error = backup.restore(Goal::Time(time_us)).await.unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}

#[tokio::test]
async fn each_deleted_cut_changed_or_foreign_object_is_noticed() {
    let backup = Backup::new(|_| {}).await;
    let names = Vec::from_iter(backup.catalog().await.names());
    for (name, other) in names.iter().zip(names.iter().cycle().skip(1)) {
        let (path, object) = (backup.path(*name), fs::read(backup.path(*name)).unwrap());
        let mut changed = object.clone();
        changed[object.len() / 2] ^= 4;
        for damaged in [&object[..object.len() - 1], &changed, &fs::read(backup.path(*other)).unwrap()] {
            fs::write(&path, damaged).unwrap();
            let (verdict, _) = backup.verify(&format!("damaged {name}")).await;
            assert!(
                verdict.faults.len() == 1
                    && verdict.faults.iter().all(|fault| fault.message.contains(&name.to_string())),
                "{name}: {verdict:?}"
            );
            match backup.restore(Goal::Newest).await {
                Ok(index) => assert_eq!(index, LAST),
                Err(error) => assert!(error.to_string().contains(&name.to_string()), "{name}: {error}"),
            }
        }
        fs::write(&path, "").unwrap();
        let (verdict, _) = backup.verify(&format!("emptied {name}")).await;
        assert_eq!(verdict.spans, backup.catalog().await.spans(), "`list` trusts the empty {name}");
        match backup.restore(Goal::Newest).await {
            Ok(index) => assert_eq!(index, LAST),
            Err(error) => assert!(error.to_string().contains(&name.to_string()), "{name}: {error}"),
        }
        fs::remove_file(&path).unwrap();
        let (verdict, spans) = backup.verify(&format!("deleted {name}")).await;
        // Nothing refers to the newest piece, so without it the store is as it was a moment earlier.
        let end = if matches!(name, ObjectName::Piece(piece) if piece.last == LAST) { 16 } else { LAST };
        // Without its oldest base, the store is as after pruning. The cluster's record shows both losses.
        let first = if matches!(name, ObjectName::Part(base, _) if base.index == 2) { 5 } else { 2 };
        assert!(!verdict.faults.is_empty() || spans == [(first, 10), (14, end)], "{name}: {spans:?}");
        match backup.restore(Goal::Newest).await {
            Ok(index) => assert_eq!(index, end),
            Err(error) => assert!(error.to_string().contains("is missing"), "{name}: {error}"),
        }
        fs::write(&path, object).unwrap();
    }
}

#[tokio::test]
async fn replay_must_reproduce_the_digest_and_the_state_hash() {
    let changes: [fn(&mut RecordedDigest); 2] = [|at| at.digest.0 ^= 1, |at| at.checkpoint = Some(Digest(1))];
    for change in changes {
        let backup = Backup::new(|piece| piece.digests.iter_mut().filter(|at| at.index.0 == 16).for_each(change)).await;
        let (verdict, spans) = backup.verify("another state").await;
        assert_eq!(spans, [(2, 10), (14, 15)]);
        assert!(verdict.faults.first().unwrap().message.contains("after entry 16, the replay has another state"));
    }
}

#[tokio::test]
async fn state_without_a_digest_is_checked_by_the_next_one() {
    let other = Entry { time_us: time_of(15), seed: Seed([3; 16]), command: Command::Tick };
    for is_wrong in [false, true] {
        let backup = Backup::new(|piece| {
            piece.digests.retain(|at| !(15..LAST).contains(&at.index.0));
            piece
                .entries
                .iter_mut()
                .filter(|logged| is_wrong && logged.position.index.0 == 15)
                .for_each(|logged| logged.entry = Some(other.encode().into()));
        })
        .await;
        assert_eq!(backup.verify("few digests").await.1, [(2, 10), (14, if is_wrong { 14 } else { LAST })]);
    }
}

#[tokio::test]
async fn mark_of_release_0_6_hides_no_loss_in_a_copy_that_never_deletes() {
    let backup = Backup::new(|_| {}).await;
    backup.store.put(HISTORY, ObjectName::Gap(Gap { first: 0, last: 14 }), &[]).await.unwrap();
    fs::remove_file(backup.path(ObjectName::Piece(PieceName { first: 3, last: 3, time_us: time_of(3) }))).unwrap();
    assert!(backup.verify("copy").await.0.faults.first().unwrap().message.contains("entries 3 to 3"));
}

#[tokio::test]
async fn overlapping_pieces_of_two_clusters_are_a_fault() {
    let other = Entry { time_us: time_of(8), seed: Seed([4; 16]), command: Command::Tick };
    let backup = Backup::new(|piece| {
        if let [_, entry, _] = &mut piece.entries[..]
            && entry.position.index.0 == 8
        {
            entry.entry = Some(other.encode().into());
        }
    })
    .await;
    let (verdict, spans) = backup.verify("mixed").await;
    assert!(verdict.faults.first().unwrap().message.contains("two clusters"));
    assert_eq!(spans, [(2, 7), (14, LAST)]);
}

#[tokio::test]
async fn pruning_keeps_exactly_what_the_kept_times_need() {
    let backup = Backup::new(|_| {}).await;
    let unfinished = format!("{}#1", backup.path(backup.catalog().await.names().next().unwrap()).display());
    fs::write(&unfinished, "orders").unwrap();
    for (since, kept, objects) in
        [(4, &[(2, 10), (14, LAST)][..], 14), (13, &[(5, 10), (14, LAST)], 11), (99, &[(14, LAST)], 5)]
    {
        prune(&backup.store, HISTORY, time_of(since), false).await.unwrap();
        let (verdict, spans) = backup.verify("pruned").await;
        assert_eq!((verdict.faults.len(), &spans[..], backup.catalog().await.object_count()), (0, kept, objects));
    }
    assert!(!fs::exists(unfinished).unwrap());
}

#[tokio::test]
async fn verify_judges_only_what_the_kept_times_need() {
    let backup = Backup::new(|_| {}).await;
    for name in Vec::from_iter(backup.catalog().await.names()) {
        let object = fs::read(backup.path(name)).unwrap();
        fs::write(backup.path(name), "cut").unwrap();
        let verdict = verify(&backup.store, &backup.catalog().await, time_of(8), &|_, _| {}).await.unwrap();
        let is_needed = name.needed_until() >= 5;
        assert_eq!(!verdict.faults.is_empty(), is_needed, "{name}: {verdict:?}");
        fs::write(backup.path(name), object).unwrap();
    }
}

#[tokio::test]
async fn one_intact_copy_of_an_old_base_is_enough_and_survives_pruning() {
    let backup = Backup::new(|_| {}).await;
    let base = backup.catalog().await.complete_bases()[2];
    for (seal, part) in [(6, 1), (6, 2), (8, 1), (8, 2)] {
        fs::write(backup.path(ObjectName::Part(BaseName { seal, ..base }, part)), "cut").unwrap();
    }
    let verdict = verify(&backup.store, &backup.catalog().await, time_of(99), &|_, _| {}).await.unwrap();
    assert!(verdict.faults.is_empty(), "{verdict:?}");
    prune(&backup.store, HISTORY, time_of(99), false).await.unwrap();
    assert_eq!(backup.catalog().await.complete_bases(), [base]);
}

#[tokio::test]
async fn pruning_keeps_the_freshest_copy_of_a_base_and_a_running_verify_goes_on_with_it() {
    let backup = Backup::new(|_| {}).await;
    let base = backup.catalog().await.complete_bases()[2];
    backup.copy_base(base, base.seal, 1).await;
    backup.copy_base(base, 9, 2).await;
    let listed_before = backup.catalog().await;
    let freshest = backup.copy_base(base, 8, 3).await;
    prune(&backup.store, HISTORY, time_of(99), false).await.unwrap();
    assert_eq!(backup.catalog().await.complete_bases(), [freshest]);
    let verdict = verify(&backup.store, &listed_before, time_of(99), &|_, _| {}).await.unwrap();
    assert_eq!((verdict.faults.len(), verdict.replayed_entries), (0, LAST - base.index), "{verdict:?}");
}

#[tokio::test]
async fn refreshed_catalog_forgets_pruned_pieces() {
    let backup = Backup::new(|_| {}).await;
    let mut catalog = backup.catalog().await;
    prune(&backup.store, HISTORY, time_of(14), false).await.unwrap();
    catalog.refresh(&backup.store, LAST).await.unwrap();
    assert_eq!(catalog.pieces, backup.catalog().await.pieces);
}

#[tokio::test]
async fn download_starts_over_if_its_base_is_pruned() {
    let backup = Backup::new(|_| {}).await;
    let names = Vec::from_iter(backup.catalog().await.names().filter(|name| name.needed_until() < 14));
    let prune_now = |_, _| names.iter().for_each(|name| drop(fs::remove_file(backup.path(*name))));
    let error = download(&backup.store, HISTORY, Goal::Index(8), &prune_now).await.err().unwrap().to_string();
    assert!(error.starts_with("the backup begins later"), "{error}");
}

#[tokio::test]
async fn nothing_is_pruned_in_favour_of_a_damaged_base() {
    let backup = Backup::new(|_| {}).await;
    let base = backup.path(backup.catalog().await.complete_bases()[1].last_part());
    fs::write(&base, "cut").unwrap();
    prune(&backup.store, HISTORY, time_of(8), false).await.unwrap_err();
    fs::write(&base, "").unwrap();
    assert_eq!(prune(&backup.store, HISTORY, time_of(8), false).await.unwrap(), None);
    assert_eq!(backup.restore(Goal::Index(8)).await.unwrap(), 8);
}

#[tokio::test]
async fn interrupted_pruning_is_no_fault_and_is_finished_later() {
    let backup = Backup::new(|_| {}).await;
    backup.store.delete(HISTORY, "base", |name| ObjectName::parse(name).unwrap().needed_until() < 14).await.unwrap();
    assert!(backup.verify("half pruned").await.0.faults.is_empty());
    prune(&backup.store, HISTORY, time_of(14), true).await.unwrap();
    assert_eq!(backup.catalog().await.object_count(), 5);
}

#[tokio::test]
async fn times_after_a_clock_that_was_ahead_are_found() {
    let choose = |index, entry: &mut Entry| match index {
        6 => entry.time_us = time_of(500),
        8 => entry.command = Command::SetBack { from_us: time_of(500) },
        _ => {}
    };
    let backup = Backup::with_entries(choose, |_| {}).await;
    for index in [5, 8, 9, 10] {
        assert_eq!(backup.restore(Goal::Time(time_of(index))).await.unwrap(), index);
    }
    assert!(backup.restore(Goal::Time(time_of(7))).await.unwrap_err().to_string().contains("clock was ahead"));
}

#[tokio::test]
async fn foreign_names_are_reported_and_hide_no_loss() {
    let backup = Backup::new(|_| {}).await;
    let stranger = ObjectName::Piece(PieceName { first: 90, last: 99, time_us: time_of(99) });
    fs::write(backup.path(stranger), "junk").unwrap();
    assert!(backup.restore(Goal::Newest).await.unwrap_err().to_string().contains(&stranger.to_string()));
    let piece = ObjectName::Piece(PieceName { first: 15, last: 16, time_us: time_of(16) });
    fs::remove_file(backup.path(piece)).unwrap();
    assert!(backup.catalog().await.missing()[0].message.contains("15 to 16"));
    for name in [piece, ObjectName::Gap(Gap { first: 0, last: 99 })] {
        fs::write(backup.path(name), "junk").unwrap();
    }
    assert!(backup.verify("foreign gap").await.0.faults.iter().any(|fault| fault.message.contains(&piece.to_string())));
}

#[tokio::test]
async fn piece_of_a_stalled_writer_is_swept_later() {
    let backup = Backup::new(|_| {}).await;
    prune(&backup.store, HISTORY, time_of(14), false).await.unwrap();
    backup.store.put(HISTORY, ObjectName::Piece(PieceName { first: 3, last: 4, time_us: 0 }), b"erased").await.unwrap();
    prune(&backup.store, HISTORY, time_of(14), true).await.unwrap();
    assert_eq!(backup.catalog().await.object_count(), 5);
}

async fn backup_with_undated(undated: u64) -> Backup {
    Backup::with_entries(|index, entry| entry.time_us *= i64::from(index != undated), |_| {}).await
}

#[tokio::test]
async fn entry_without_a_time_and_the_tick_after_it_count_from_the_next_entry_on() {
    let backup = backup_with_undated(15).await;
    for (time_us, index) in [(time_of(14), 14), (time_of(14) + 1, 14), (time_of(17), 17), (time_of(LAST), LAST)] {
        assert_eq!(backup.restore(Goal::Time(time_us)).await.unwrap(), index);
    }
    assert_eq!(backup.restore(Goal::Time(time_of(16))).await.unwrap(), 14, "entry 16 is a tick");
    let only_ticks_follow = |index, entry: &mut Entry| match index {
        15 => entry.time_us = 0,
        17 => entry.command = Command::Tick,
        _ => {}
    };
    let backup = Backup::with_entries(only_ticks_follow, |_| {}).await;
    assert_eq!(backup.restore(Goal::Time(time_of(17))).await.unwrap(), 17);
}

#[tokio::test]
async fn entry_without_a_time_does_not_extend_the_backup() {
    let error = backup_with_undated(17).await.restore(Goal::Time(time_of(LAST + 100))).await.unwrap_err();
    assert!(error.to_string().contains("the backup ends earlier"), "{error}");
}
