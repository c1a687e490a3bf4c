//! Tests of a single node: its images are written only when the test allows it, and its state machine is replaced, or
//! waits for a module.

use std::{io, path::Path};

use replicator_environment::{Environment, ReplicationRuntime, Threads};
use replicator_machine::{Command, Entry, Limits};
use replicator_replication::ProposalOutcome;
use replicator_types::{DiskId, ModuleHash, Seed, codec};
use tokio::sync::mpsc;

use super::*;
use crate::{Node, apply::CommittedLog, config::Mode, founding_tests, replica::RunningReplica};

type Body = Box<dyn FnOnce() + Send>;

/// Starts real threads, except those that write images. The test receives their work, and runs it itself.
struct WithoutWriters(Arc<dyn Threads>, mpsc::UnboundedSender<Body>);

impl Threads for WithoutWriters {
    fn start_replication_runtime(&self, name: &str) -> io::Result<ReplicationRuntime> {
        self.0.start_replication_runtime(name)
    }

    fn start_apply(&self, name: &str, stack_bytes: usize, body: BoxFuture<'static, ()>) -> io::Result<()> {
        self.0.start_apply(name, stack_bytes, body)
    }

    fn start_low_priority(&self, name: &str, body: Body) -> io::Result<()> {
        if name != "image-write" {
            return self.0.start_low_priority(name, body);
        }
        self.1.send(body).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

async fn alone(data_dir: &Path) -> (Arc<Node>, Arc<RunningReplica>, mpsc::UnboundedReceiver<Body>) {
    let (writers, writes) = mpsc::unbounded_channel();
    let real = Environment::real();
    let environment = Environment { threads: Arc::new(WithoutWriters(real.threads.clone(), writers)), ..real };
    let node = founding_tests::alone(data_dir, Limits::default(), environment).await;
    let running = node.running().expect("it takes part");
    (node, running, writes)
}

/// Replaces the state machine by a new one, which applies the whole log.
async fn renew(node: &Node, running: &RunningReplica) {
    let log = CommittedLog { log: node.logs.application.clone(), strategy: running.strategy.clone() };
    let machine = Box::new(Machine::new(node.modules.module_cache.clone()));
    let renewed = node.applier.ask(|done| Work::Renew { machine, log, done }).await;
    renewed.expect("the machine is running").expect("the log is complete");
}

/// Proposes entries that are applied as one batch.
async fn propose(running: &RunningReplica, commands: Vec<(Seed, Command)>) -> BoxFuture<'static, ProposalOutcome> {
    let entry = |(seed, command)| codec::encode(&Entry { time_us: 1, seed, command }).into();
    running.strategy.propose(commands.into_iter().map(entry).collect()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn image_of_a_wrong_state_is_removed_and_soon_replaced() {
    let dir = tempfile::tempdir().expect("a folder");
    let (node, running, mut writes) = alone(dir.path()).await;
    let images = &node.images;
    let log_bytes = images.config.log_bytes;
    {
        let mut taking = Box::pin(images.take_image_and_purge(&running));
        let write = tokio::select! {
            _ = &mut taking => panic!("it isn't written yet"),
            write = writes.recv() => write.expect("the node runs"),
        };
        drop(taking); // The task that asked for the image has been cancelled.
        node.applier.quarantine.silence();
        write();
    }
    assert!(images.store.list().expect("a folder").is_empty());
    assert_eq!(images.newest(), None);

    assert!(matches!(images.take_image_and_purge(&running).await, Err(TakeImageError::Quarantined)));
    assert!(!images.is_due(0) && images.is_due(log_bytes / 2));
    node.applier.quarantine.end_quarantine().expect("room");
    let (taken, ()) =
        tokio::join!(images.take_image_and_purge(&running), async { writes.recv().await.expect("the node runs")() });
    assert_eq!(images.newest().map(|image| image.position), taken.ok().map(|taken| taken.position));
    assert!(!images.is_due(log_bytes - 1) && images.is_due(log_bytes));

    // Simulates that much was logged while no image could be taken, and that another state machine then replaced this
    // one.
    images.due_at.store(100 * log_bytes, std::sync::atomic::Ordering::Relaxed);
    assert!(!images.is_due(0) && images.is_due(log_bytes));
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_image_waits_for_the_one_being_written() {
    let dir = tempfile::tempdir().expect("a folder");
    let (node, running, mut writes) = alone(dir.path()).await;
    let images = &node.images;
    let write_first = tokio::select! {
        _ = images.take_image_and_purge(&running) => panic!("it isn't written yet"),
        write = writes.recv() => write.expect("the node runs"),
    };
    let open = (Seed([0; 16]), Command::OpenSession { ttl_us: 0 });
    assert_eq!(propose(&running, vec![open]).await.await, ProposalOutcome::Applied);
    let write_both = async {
        // An attempt that finds the node busy makes the next image due earlier.
        while !images.is_due(images.config.log_bytes / 2) {
            tokio::task::yield_now().await;
        }
        write_first();
        let first = images.newest().expect("it is written").position;
        writes.recv().await.expect("the node runs")();
        first
    };
    let (second, first) = tokio::join!(async { node.take_image().await.expect("it waits") }, write_both);
    assert!(second.position > first, "the operator's image has the latest entry");
}

/// Takes an image after a new entry. Returns its index, and the indexes of all images of the node.
async fn take_next(
    node: &Node,
    running: &Arc<RunningReplica>,
    writes: &mut mpsc::UnboundedReceiver<Body>,
) -> (LogIndex, Vec<LogIndex>) {
    let open = (Seed([0; 16]), Command::OpenSession { ttl_us: 0 });
    assert_eq!(propose(running, vec![open]).await.await, ProposalOutcome::Applied);
    let write = async { writes.recv().await.expect("the node runs")() };
    let (taken, ()) = tokio::join!(node.images.take_image_and_purge(running), write);
    let kept = node.images.list_readable_images().expect("a folder");
    (taken.expect("room").position.index, kept.iter().map(|image| image.position().index).collect())
}

/// Waits until the log is purged up to this index.
async fn purged_through(node: &Node, index: LogIndex) {
    let purged = async {
        while node.logs.application.ends().purged.map(|purged| purged.index) != Some(index) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), purged).await.expect("the log is purged");
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_image_is_reported_until_the_next_one_is_taken() {
    let dir = tempfile::tempdir().expect("a folder");
    let (node, running, mut writes) = alone(dir.path()).await;
    let reported = || {
        let history = node.images.history();
        (history.taken, history.failed, history.is_failing)
    };
    let (folder, elsewhere) = (dir.path().join(IMAGES), dir.path().join("elsewhere"));
    std::fs::rename(&folder, &elsewhere).expect("it is there");
    let write = async { writes.recv().await.expect("the node runs")() };
    let (taken, ()) = tokio::join!(node.images.take_image_and_purge(&running), write);
    assert!(matches!(taken, Err(TakeImageError::Storage(_))), "{taken:?}");
    assert_eq!(reported(), (0, 1, true));
    std::fs::rename(&elsewhere, &folder).expect("it is there");
    take_next(&node, &running, &mut writes).await;
    assert_eq!(reported(), (1, 1, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn reserved_image_and_log_are_kept_despite_newer_images() {
    let dir = tempfile::tempdir().expect("a folder");
    let (node, running, mut writes) = alone(dir.path()).await;
    let (first, _) = take_next(&node, &running, &mut writes).await;
    let (copied, kept) = take_next(&node, &running, &mut writes).await;
    assert_eq!(kept, [first, copied]);
    purged_through(&node, first).await;

    let reserved = running.strategy.group().reserved_log();
    assert_eq!(reserved.renew(DiskId(9), copied, Instant::now()), Some(copied));
    take_next(&node, &running, &mut writes).await;
    let (older, _) = take_next(&node, &running, &mut writes).await;
    let (newer, kept) = take_next(&node, &running, &mut writes).await;
    assert_eq!(kept, [copied, older, newer]);
    purged_through(&node, copied).await;

    reserved.clear();
    let (newest, kept) = take_next(&node, &running, &mut writes).await;
    assert_eq!(kept, [newer, newest]);
    purged_through(&node, newer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oldest_image_and_the_log_after_it_stay_while_a_tool_copies_them() {
    let dir = tempfile::tempdir().expect("a folder");
    let (node, running, mut writes) = alone(dir.path()).await;
    let (first, _) = take_next(&node, &running, &mut writes).await;
    let (second, _) = take_next(&node, &running, &mut writes).await;
    purged_through(&node, first).await;
    let saved = node.images.save_older(&node.requests, Mode::Majority, |index, _| index <= second).await;
    assert_eq!(saved.expect("there is an image").0.manifest.position().index, second);
    let saved = node.images.save_older(&node.requests, Mode::Majority, |_, _| false).await;
    let (mut saving, up_to_date) = saved.expect("there is an image");
    assert_eq!((saving.manifest.position().index, up_to_date), (first, false));
    for _ in 0..3 {
        take_next(&node, &running, &mut writes).await;
    }
    while saving.next().await.expect("the file stays open").is_some() {}
    assert!(node.read_log(first.next()).is_ok(), "the log after the image is gone");
}

#[tokio::test(flavor = "multi_thread")]
async fn time_of_a_backup_is_recorded_when_it_is_complete() {
    let dir = tempfile::tempdir().expect("a folder");
    let (node, running, mut writes) = alone(dir.path()).await;
    take_next(&node, &running, &mut writes).await;
    let write = async { writes.recv().await.expect("the node runs")() };
    let (saved, ()) = tokio::join!(node.images.save(&node.requests, Mode::Majority, false), write);
    let (existing, _) = node.images.save(&node.requests, Mode::Majority, true).await.expect("there is an image");
    let (saving, _) = saved.expect("there is room");
    for (mut file, is_backup) in [(existing, false), (saving, true)] {
        assert_eq!(node.images.last_backup_us(), None);
        while file.next().await.expect("it is readable").is_some() {}
        assert_eq!(node.images.last_backup_us().is_some(), is_backup);
    }
    let stored = async {
        while node.identity.folder.dir.last_backup_us() != node.images.last_backup_us() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), stored).await.expect("it is known after a restart");
}

#[tokio::test(flavor = "multi_thread")]
async fn executed_requests_are_answered_while_the_machine_is_rebuilt() {
    let dir = tempfile::tempdir().expect("a folder");
    let (node, running, _writes) = alone(dir.path()).await;
    let open = |seed| (Seed([seed; 16]), Command::OpenSession { ttl_us: 0 });
    let sessions = || node.applier.state.borrow().sessions;
    assert_eq!(propose(&running, vec![open(1)]).await.await, ProposalOutcome::Applied);
    let hash = node.requests.state_hash().await.expect("it answers");
    assert!(!node.images.drop_machine(true).await, "it isn't wrong");
    assert!(node.requests.state_hash().await.is_ok());
    node.applier.quarantine.mark_machine_wrong();
    assert!(node.images.drop_machine(true).await && !node.images.drop_machine(true).await);
    assert!(node.requests.state_hash().await.is_err(), "there is no state");
    assert_eq!(propose(&running, vec![open(2)]).await.await, ProposalOutcome::Applied);
    assert_eq!(sessions(), 1, "nothing new is known");

    renew(&node, &running).await;
    assert_eq!(sessions(), 2);
    assert!(node.requests.state_hash().await.expect("it answers").1.index() > hash.1.index());

    let expected = node.applier.state.borrow().active_module().expect("a history");
    let missing = Command::Activate { module: ModuleHash([9; 32]), expected };
    let answer = node.applier.waiters.add(Seed([3; 16]), 1).expect("room");
    let _fate = propose(&running, vec![open(3), (Seed([4; 16]), missing)]).await;
    let answer = tokio::time::timeout(Duration::from_secs(30), answer).await;
    answer.expect("it doesn't wait for the module").expect("it is answered").expect("it is executed");
}

#[tokio::test(flavor = "multi_thread")]
async fn rebuilt_machine_stops_at_the_engine_barrier() {
    let dir = tempfile::tempdir().expect("a folder");
    let (node, running, _writes) = alone(dir.path()).await;
    node.applier.quarantine.mark_machine_wrong();
    assert!(node.images.drop_machine(true).await);
    let upgrade = Command::Upgrade { from: replicator_machine::engine_fingerprint(), to: "the next one".into() };
    let open = Command::OpenSession { ttl_us: 0 };
    for (seed, command) in [(1, upgrade), (2, open)] {
        assert_eq!(propose(&running, vec![(Seed([seed; 16]), command)]).await.await, ProposalOutcome::Applied);
    }
    renew(&node, &running).await;
    let state = node.applier.state.borrow().clone();
    assert_eq!((state.awaited_engine.as_deref(), state.sessions), (Some("the next one"), 0));
    let barrier = state.position.expect("it has applied it");
    let later = Position { index: LogIndex(barrier.index.0 + 9), ..barrier };
    node.applier.send_work(Work::Apply(vec![(later, None)], oneshot::channel().0)).await;
    let applied = node.requests.ask_machine(true, |machine, _| machine.applied());
    assert_eq!(applied.await.expect("it answers"), Some(barrier));
}

/// Stores the newest image of the node again, with right checksums, after `change` has changed its content.
fn rewrite_newest_image(node: &Node, change: impl FnOnce(&mut Vec<u8>)) {
    let store = &node.images.store;
    let manifest = store.latest().expect("a folder").expect("an image");
    let mut bytes = Vec::new();
    io::copy(&mut store.open_image(manifest.position()).expect("it is there"), &mut bytes).expect("it is whole");
    change(&mut bytes);
    let mut writer = store.begin(manifest.info).expect("room");
    io::Write::write_all(&mut writer, &bytes).expect("room");
    writer.finish().expect("room");
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_image_with_right_checksums_is_kept_and_stops_the_start() {
    let changes: [fn(&mut Vec<u8>); 4] = [
        |bytes| bytes[0] = 0,
        |bytes| bytes[8] = 99,
        |bytes| bytes.truncate(20),
        |bytes| *bytes.last_mut().expect("a hash") ^= 1,
    ];
    let dir = tempfile::tempdir().expect("a folder");
    let (node, running, mut writes) = alone(dir.path()).await;
    for change in changes {
        take_next(&node, &running, &mut writes).await;
        rewrite_newest_image(&node, change);
        let before = node.images.list_readable_images().expect("a folder");
        let error = node.images.load_initial_image(|_| ()).await.expect_err("the image makes no sense");
        assert!(!error.is_damage() && error.to_string().contains("The program is at fault"), "{error}");
        assert_eq!(node.images.list_readable_images().expect("a folder"), before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_image_that_this_program_cannot_read_fails_its_check() {
    let dir = tempfile::tempdir().expect("a folder");
    let (node, running, mut writes) = alone(dir.path()).await;
    take_next(&node, &running, &mut writes).await;
    rewrite_newest_image(&node, |bytes| bytes[8] = 99);
    let image = node.applier.ask(Work::Image).await.expect("the machine runs").expect("no other one");
    let written = node.images.store.open_image(node.images.newest().expect("an image").position).expect("it is there");
    let checked = node.images.check_written(image.checker(), written);
    assert!(matches!(checked, Err(StorageError::Misread { .. })), "{checked:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_image_is_kept_until_it_is_replaced() {
    let dir = tempfile::tempdir().expect("a folder");
    let (node, running, mut writes) = alone(dir.path()).await;
    take_next(&node, &running, &mut writes).await;
    for file in std::fs::read_dir(dir.path().join(IMAGES)).expect("a folder") {
        let path = file.expect("a file").path();
        if path.extension().is_some_and(|ending| ending == "image") {
            std::fs::write(path, "damaged").expect("room");
        }
    }
    let images = &node.images;
    assert!(images.newest_here(None).await.expect("damage is no error").0.is_none());
    assert_eq!(images.store.list().expect("a folder").len(), 1);
    assert!(images.open_for(Position::default(), None, 0).expect("a folder").is_none(), "peers don't get it");
    images.load_initial_image(|_| ()).await.expect("the log is complete");
    assert!(images.store.list().expect("a folder").is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn temporary_image_is_not_stored_and_does_not_postpone_the_next_image() {
    let folder = tempfile::tempdir().expect("a folder");
    let (node, running, mut writes) = alone(folder.path()).await;
    let bytes_since_image = || node.applier.state.borrow().bytes_since_image;
    let before = bytes_since_image();
    let write = async { tokio::task::spawn_blocking(writes.recv().await.expect("an image is written")).await };
    let (taken, _) = tokio::join!(node.images.take_temporary_image(&running), write);
    let data = taken.expect("no other image is being taken");
    assert!(!data.read_at(0, 100).expect("the file is open").bytes.is_empty());
    assert!(node.images.store.list().expect("the folder is readable").is_empty());
    assert!(before > 0 && bytes_since_image() >= before, "{before}");
}
