use std::fs;

use futures::{
    future::{BoxFuture, join_all},
    stream,
};

use super::{ChangeList::Tools, *};

struct StoppedClock;

impl Clock for StoppedClock {
    fn now_us(&self) -> i64 {
        1
    }

    fn steady_us(&self) -> i64 {
        1
    }

    fn pause(&self, _: Duration) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

struct Recorder {
    changes: Arc<Changes>,
    /// Index of the last erasure, which is also the applied index.
    erased: Arc<AtomicU64>,
    dir: NodeDir,
    _scratch: tempfile::TempDir,
}

impl Recorder {
    fn new() -> Self {
        let (scratch, erased) = (tempfile::tempdir().unwrap(), Arc::new(AtomicU64::new(0)));
        let (dir, index) = (NodeDir::open(scratch.path(), "n1").unwrap(), erased.clone());
        let changes = Changes::new(dir.clone(), "n1", Arc::new(StoppedClock), move || {
            let index = LogIndex(index.load(Ordering::Relaxed));
            (index, Erasure { index, time_us: 0 })
        });
        Self { changes, erased, dir, _scratch: scratch }
    }

    async fn begin(&self, connection: u64, kind: CallKind, data: &str) -> BegunCall {
        let (operator, what, data) = ("ann".to_owned(), "send ".to_owned(), data.to_owned());
        self.changes.clone().begin(OperatorCall { list: Tools, operator, connection, kind, what, data }).await
    }

    /// Returns the successful, refused and unknown calls of each record on the disk.
    fn counts(&self) -> Vec<[u64; 3]> {
        self.dir.changes(Tools).unwrap().records.iter().map(|it| [it.done, it.refused, it.unknown]).collect()
    }
}

fn request() -> CallKind {
    CallKind::Request { user: "account:bob".to_owned() }
}

#[tokio::test]
async fn outcome_is_unknown_until_the_call_ends_and_only_refused_attempts_share_a_record() {
    let node = Recorder::new();
    let first = node.begin(1, CallKind::Attempt, "").await;
    assert_eq!(node.counts(), [[0, 0, 1]]);
    first.end(Err("not yet".into()), None).await;
    node.begin(1, CallKind::Attempt, "").await.end(Ok(()), None).await;
    drop(node.begin(1, CallKind::Attempt, "").await);
    assert_eq!(node.counts(), [[1, 1, 0], [0, 0, 1]]);
}

#[tokio::test]
async fn requests_of_one_connection_are_one_record_and_its_statements_few() {
    let node = &Recorder::new();
    let send = async |connection, kind| node.begin(connection, kind, "").await.end(Ok(()), None).await;
    join_all((0..60).map(|number| send(number % 2, request()))).await;
    assert_eq!(node.counts(), [[30, 0, 0]; 2]);
    join_all((0..30).map(|_| send(2, CallKind::Statement))).await;
    assert_eq!(node.counts()[2..], [&[[1, 0, 0]; 19][..], &[[11, 0, 0]]].concat());
}

#[tokio::test]
async fn import_is_one_record_over_all_connections_and_hides_no_other() {
    let (node, id) = (Recorder::new(), || "7".to_owned());
    for connection in 0..1_100 {
        node.begin(connection, CallKind::Upload { id: id() }, "").await.end(Ok(()), None).await;
    }
    assert_eq!(node.counts(), [[0, 0, 0]]);
    node.begin(1, CallKind::Import { id: id() }, "insert").await.end(Err("no".into()), None).await;
    node.begin(1, CallKind::Upload { id: id() }, "").await.end(Ok(()), None).await;
    node.begin(1, CallKind::Import { id: id() }, "delete").await.end(Ok(()), None).await;
    assert_eq!(node.counts(), [[0, 1, 0], [1, 0, 0]]);
}

#[tokio::test]
async fn erasure_removes_the_data_of_earlier_calls_even_if_they_end_later() {
    let node = Recorder::new();
    let file = || fs::read_to_string(node.dir.path().join("requests-of-tools")).unwrap();
    node.begin(1, request(), "bob").await.end(Err("bob exists".into()), Some(LogIndex(3))).await;
    let earlier = node.begin(2, CallKind::Statement, "bob").await;
    let later = node.begin(3, CallKind::Statement, "eve").await;
    assert!(file().contains("bob exists"));
    node.erased.store(5, Ordering::Relaxed);
    node.changes.clone().follow_erasures(stream::iter([()])).await;
    assert!(!file().contains("bob"));
    earlier.end(Err("bob exists".into()), Some(LogIndex(4))).await;
    later.end(Ok(()), Some(LogIndex(6))).await;
    node.begin(1, request(), "other").await.end(Ok(()), Some(LogIndex(7))).await;
    assert!(!file().contains("bob") && file().contains("eve"));
    assert_eq!(node.counts(), [[1, 1, 0], [0, 1, 0], [1, 0, 0]]);
}

#[tokio::test]
async fn record_is_written_when_the_disk_works_again() {
    let node = Recorder::new();
    let obstacle = node.dir.path().join("requests-of-tools");
    fs::create_dir(&obstacle).unwrap();
    node.begin(1, CallKind::Statement, "").await.end(Ok(()), None).await;
    fs::remove_dir(&obstacle).unwrap();
    assert_eq!((node.counts().len(), node.changes.list(Tools).await.unwrap().records.len()), (0, 1));
    node.changes.clone().follow_erasures(stream::iter([()])).await;
    assert_eq!(node.counts(), [[1, 0, 0]]);
}
