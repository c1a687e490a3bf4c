//! Interrupts the transfer of an image at each 97th byte, or at every byte with `CUT_EVERY=1`. Uses the real
//! service and client over connections in memory.

use std::{fs, io, io::Write as _};

// The serving node needs the types that the service crate uses. They differ from the types of the crate under test,
// which is compiled separately.
use replicator_environment::{Environment, ReplicationRuntime, Threads};
use replicator_node::{
    DamagedLogs, Node,
    config::{AccessConfig, ConfiguredPeer, HostPort, LogFormat, Mode, NodeConfig},
};
use replicator_replication::{Placement, majority::RaftTiming, transport::Peers};
use replicator_storage::{DiskLogOptions, ImageInfo, KnownMember, NodeDir};
use replicator_types::{ClusterId, DiskId, Lineage, ModuleHash};
use tempfile::TempDir;
use tokio::sync::mpsc;

use super::{
    test_network::{InMemory, Wires},
    *,
};
use crate::{
    folder::LOG,
    quarantine::{Divergence, Quarantine},
};

/// Size of the image, whose content can't be compressed.
const IMAGE_BYTES: usize = 64 << 10;
/// Size of a chunk of the image file. Each chunk has its own checksum. An interrupted transfer keeps whole chunks.
const CHUNK_BYTES: usize = 4 << 10;
/// Limit on the bytes that a connection transfers besides the image: the head, the manifest and the frames of HTTP/2.
const OVERHEAD_BYTES: u64 = 4 << 10;
/// The receiving node restarts after about one in this many interrupted transfers.
const RESTART_AT: u64 = 509;
const CLUSTER: (ClusterId, Lineage) = (ClusterId([7; 16]), Lineage(3));

fn position() -> Position {
    Position::new(2, 50)
}

/// Runs all tasks on the test's thread.
struct OneThread;

impl Threads for OneThread {
    fn start_replication_runtime(&self, _: &str) -> io::Result<ReplicationRuntime> {
        Ok(ReplicationRuntime { handle: Handle::current(), held: Box::new(()) })
    }

    fn start_apply(&self, _: &str, _: usize, body: BoxFuture<'static, ()>) -> io::Result<()> {
        drop(body); // Nothing is applied in these tests.
        Ok(())
    }

    /// Starts a thread, because these tasks block while they wait for pieces.
    fn start_low_priority(&self, name: &str, body: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        std::thread::Builder::new().name(name.to_owned()).spawn(body).map(drop)
    }
}

/// A temporary folder, in memory if possible, because these tests call fsync a million times.
fn folder() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a folder")
}

fn address(text: &str) -> HostPort {
    text.parse().expect("an address")
}

fn peer(name: &str, at: &str) -> ConfiguredPeer {
    ConfiguredPeer { name: name.parse().expect("a name"), peer_address: address(at) }
}

const SERVER: (&str, &str) = ("a", "127.0.0.1:1");
const OTHER: (&str, &str) = ("c", "127.0.0.1:3");

/// Starts a node that has an image and serves it. Returns the image's manifest.
async fn server(
    dir: &TempDir,
    environment: Environment,
    (name, at): (&str, &str),
    image_bytes: usize,
) -> ImageManifest {
    let config = NodeConfig {
        name: name.parse().expect("a name"),
        data_dir: dir.path().join(name),
        client_address: address(&format!("{at}1")),
        peer_address: address(at),
        client_listen_address: None,
        client_memory_bytes: 1 << 30,
        peer_listen_address: None,
        join: None,
        private_network: false,
        metrics_address: None,
        allowed_origins: Vec::new(),
        access: AccessConfig::default(),
        fetch_hosts: Vec::new(),
        tls: None,
        tls_public: None,
        log_format: LogFormat::default(),
        peers: [11, 12].map(|disk| peer(&format!("other-{disk}"), &format!("127.0.0.1:{disk}"))).into(),
        mode: Mode::default(),
        log: String::new(),
        timing: RaftTiming::default(),
        chain: Default::default(),
        // Pieces of 16 KiB, so that some transfers are interrupted between two pieces.
        images: replicator_node::config::ImageConfig { piece_bytes: 16 << 10, ..Default::default() },
        witness: false,
        placement: Placement::Ordinary,
        level_floor: replicator_types::LEVEL_FLOOR,
    };
    let manifest = {
        let dir = NodeDir::open(&config.data_dir, name).expect("a folder");
        let options = ImageStoreOptions { chunk_bytes: CHUNK_BYTES, ..ImageStoreOptions::default() };
        let store = dir.snapshots(IMAGES, options).expect("a folder of images");
        let info = ImageInfo {
            position: position(),
            lineage: CLUSTER.1,
            cluster: CLUSTER.0,
            module: ModuleHash([1; 32]),
            engine: "none".into(),
            digest: 4,
            extra: vec![name.as_bytes()[0]; 100],
            created_us: 6,
        };
        let mut writer = store.begin(info).expect("room");
        let mut seed = 1_u64;
        for _ in 0..image_bytes / 8 {
            seed = seed.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
            writer.write_all(&(seed ^ (seed >> 29)).to_le_bytes()).expect("room");
        }
        // The node remembers other voters, which don't answer. So it waits for them, and serves its images meanwhile.
        let other = |disk| KnownMember {
            node: format!("other-{disk}"),
            disk: DiskId(disk),
            peer_address: format!("127.0.0.1:{disk}"),
            voter: true,
        };
        dir.update(|meta| {
            meta.cluster = Some(CLUSTER);
            meta.mode = Some(config.node_kind());
            meta.vote = Some(Vec::new());
            meta.members = vec![other(11), other(12)];
        })
        .expect("room");
        writer.finish().expect("room")
    };
    let node = Node::start(config, environment, DamagedLogs::default()).await.expect("it starts");
    replicator_server::serve(node.clone()).await.expect("it listens");
    while node.status().cluster.is_none() {
        tokio::task::yield_now().await; // The node knows its cluster when it begins to ask the others about its disk.
    }
    manifest
}

/// The images of a receiving node, without the rest of the node.
fn receiver(dir: &TempDir, environment: &Environment) -> Arc<NodeImages> {
    let dir = NodeDir::open(dir.path().join("b"), "b").expect("a folder");
    dir.update(|meta| meta.cluster = Some(CLUSTER)).expect("room");
    let (log, _) = DiskLog::open(&dir, LOG, DiskLogOptions::default()).expect("a log");
    let (folder, addresses) = (NodeFolder::new(dir.clone()), addresses(dir, environment, &[SERVER]));
    let module_cache =
        ModuleCache::open(folder.clone(), addresses.clone(), environment.threads.clone()).expect("a folder of modules");
    let quarantine = Arc::new(Quarantine::open(folder.clone()).expect("a folder"));
    let applier = ApplyHandle::start(
        &module_cache,
        quarantine,
        mpsc::channel(1).0,
        replicator_environment::ClientMemory::new(1 << 30),
        environment,
    )
    .expect("no thread");
    let (log, config) = (Arc::new(log), ImageConfig::default());
    NodeImages::open(folder, log, module_cache, applier, addresses, environment.clone(), config)
        .expect("a folder of images")
}

fn addresses(dir: NodeDir, environment: &Environment, servers: &[(&str, &str)]) -> Addresses {
    let servers: Vec<_> = servers.iter().map(|(name, at)| format!("{name}={at}").parse().expect("a peer")).collect();
    Addresses::new(dir, &servers, Peers::new(environment.network.clone()))
}

/// A node that fetches an image from another one, and the manifest and file that it should get.
struct Transfer {
    dir: TempDir,
    environment: Environment,
    wires: Arc<Wires>,
    /// The images of the node that fetches. None only while the test restarts that node.
    images: Option<Arc<NodeImages>>,
    manifest: ImageManifest,
    /// The content of the server's image file.
    file: Vec<u8>,
}

impl Transfer {
    async fn prepare(image_bytes: usize) -> Self {
        let (dir, wires) = (folder(), Arc::new(Wires::default()));
        wires.limit(u64::MAX, u64::MAX);
        let environment = Environment {
            network: Arc::new(InMemory(wires.clone())),
            threads: Arc::new(OneThread),
            ..Environment::real()
        };
        let manifest = server(&dir, environment.clone(), SERVER, image_bytes).await;
        let images = Some(receiver(&dir, &environment));
        let path = files(&dir.path().join("a").join(IMAGES)).into_iter().find(|path| path.ends_with(".image"));
        let file = fs::read(path.expect("the server's image")).expect("it can be read");
        Self { dir, environment, wires, images, manifest, file }
    }

    fn images(&self) -> &Arc<NodeImages> {
        self.images.as_ref().expect("it runs")
    }

    fn folder(&self) -> std::path::PathBuf {
        self.dir.path().join("b").join(IMAGES)
    }

    /// Returns how many bytes of the image file an interrupted transfer has left on the receiver's disk.
    fn kept(&self) -> u64 {
        fs::metadata(self.folder().join("receiving.image")).map_or(0, |file| file.len())
    }

    fn installed(&self) -> Vec<ImageManifest> {
        let found = self.images().store.list().expect("the folder can be read");
        found.into_iter().map(|entry| entry.manifest.expect("no half manifest")).collect()
    }

    /// Sets the nodes from which images are fetched from now on, over new connections.
    fn ask(&mut self, servers: &[(&str, &str)]) {
        let images = self.images.as_mut().and_then(Arc::get_mut).expect("nobody else fetches");
        images.addresses = addresses(images.folder.dir.clone(), &self.environment, servers);
    }

    /// Starts a transfer, and interrupts it after `to` bytes to the server or `from` bytes from it. Returns false if
    /// the transfer was complete by then.
    async fn cut(&mut self, to: u64, from: u64) -> bool {
        self.wires.limit(to, from);
        self.ask(&[SERVER]);
        let fetched = fetch(self.images()).await;
        match &fetched {
            Ok(_) => assert_eq!(self.installed(), std::slice::from_ref(&self.manifest), "cut at {to}, {from}"),
            Err(why) => {
                assert_eq!(self.installed(), [], "cut at {to}, {from}: {why}");
                assert!(self.images().newest().is_none(), "cut at {to}, {from}: {why}");
                for file in files(&self.folder()) {
                    assert!(file.contains("receiving."), "cut at {to}, {from} left {file}");
                }
            }
        }
        fetched.is_err()
    }

    /// Restarts the receiver with the files on its disk.
    fn restart(&mut self) {
        // The old receiver must release the lock of its folder first.
        drop(self.images.take().and_then(Arc::into_inner).expect("nobody else fetches"));
        self.images = Some(receiver(&self.dir, &self.environment));
    }

    /// Completes an interrupted transfer, and checks the result. Returns the number of bytes received.
    async fn complete(&mut self, what: &str) -> u64 {
        self.wires.limit(u64::MAX, u64::MAX);
        let mut fetched = fetch(self.images()).await;
        if fetched.is_err() {
            // The first attempt may still use the broken connection, and fail.
            fetched = fetch(self.images()).await;
        }
        fetched.unwrap_or_else(|why| panic!("{what}: {why}"));
        self.check(what);
        self.wires.limit(u64::MAX, u64::MAX).1
    }

    fn check(&self, what: &str) {
        assert_eq!(self.images().newest(), None, "{what}: the machine hasn't entered it");
        assert_eq!(self.installed(), std::slice::from_ref(&self.manifest), "{what}");
        let shown = self.images().catch_up().map(|transfer| transfer.bytes);
        assert_eq!(shown, Some((self.manifest.data_bytes, self.manifest.data_bytes)), "{what}");
        let left = files(&self.folder());
        let (images, others): (Vec<_>, Vec<_>) = left.iter().partition(|file| file.ends_with(".image"));
        assert!(images.len() == 1 && others.len() == 1, "{what} left {left:?}");
        assert!(fs::read(images[0]).expect("it can be read") == self.file, "{what}: other bytes came");
    }

    /// Removes the received image, so that the next transfer begins anew.
    fn forget(&self) {
        self.images().store.remove(position()).expect("it can be removed");
        self.images().newest.write().expect("no panic").take();
    }
}

async fn fetch(images: &Arc<NodeImages>) -> Result<Image, ImagesError> {
    images.fetch(position(), &mut *images.fetching.lock().await).await
}

fn files(folder: &std::path::Path) -> Vec<String> {
    let found = fs::read_dir(folder).expect("a folder").map(|file| file.expect("a file").path());
    found.map(|path| path.display().to_string()).collect()
}

/// Transfers are interrupted after each multiple of this many bytes. Set by `CUT_EVERY`; `make faults` tests every
/// byte, which takes some minutes. The default is less than the header of a chunk, so each header is interrupted.
fn step() -> usize {
    std::env::var("CUT_EVERY").map_or(97, |step| step.parse().expect("CUT_EVERY is a number from 1"))
}

/// Totals of all interrupted transfers.
#[derive(Default)]
struct Sums {
    cuts: u64,
    /// Bytes received by transfers that continued after an interruption.
    again: u64,
    restarts: u64,
}

/// Interrupts a transfer after `to` bytes to the server or `from` bytes from it, completes it, and checks the files
/// after both steps.
async fn cut_and_complete(transfer: &mut Transfer, (to, from): (u64, u64), sums: &mut Sums) {
    let what = format!("cut after {to} bytes there and {from} back");
    if transfer.cut(to, from).await {
        let kept = transfer.kept();
        if (to ^ from).is_multiple_of(RESTART_AT) {
            transfer.restart();
            sums.restarts += 1;
        }
        let again = transfer.complete(&what).await;
        let missing = transfer.manifest.data_bytes - kept + CHUNK_BYTES as u64 + OVERHEAD_BYTES;
        assert!(again <= missing, "{what}: {kept} bytes were here, and {again} were sent again");
        sums.cuts += 1;
        sums.again += again;
    } else {
        transfer.check(&what);
    }
    transfer.forget();
}

#[test]
fn transfer_cut_at_any_byte_resumes_and_installs_atomically() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut transfer = Transfer::prepare(IMAGE_BYTES).await;
        assert!(!transfer.cut(u64::MAX, u64::MAX).await, "it fails without a cut");
        let (to, from) = transfer.wires.limit(u64::MAX, u64::MAX);
        transfer.forget();
        println!("a transfer is {to} bytes there and {from} back");
        assert!(from > IMAGE_BYTES as u64 && from < IMAGE_BYTES as u64 + OVERHEAD_BYTES, "{from} bytes");

        let mut back = Sums::default();
        // Cuts beyond the end are tested too, because the transfer may not need the last bytes.
        for cut in (0..from + 64).step_by(step()) {
            cut_and_complete(&mut transfer, (u64::MAX, cut), &mut back).await;
        }
        let Sums { cuts, again, restarts } = back;
        println!("{cuts} cuts on the way back, {restarts} restarts: {} of {from} bytes came after a cut", again / cuts);
        assert!(cuts * step() as u64 > IMAGE_BYTES as u64, "only {cuts} cuts broke anything");
        assert!(again < cuts * from * 4 / 5, "transfers don't go on where they were: {again} bytes after {cuts} cuts");

        let mut there = Sums::default();
        for cut in 0..to {
            cut_and_complete(&mut transfer, (cut, u64::MAX), &mut there).await;
        }
        println!("{} cuts on the way there", there.cuts);
        assert!(there.cuts > 100, "only {} cuts of {to} bytes there broke anything", there.cuts);
    });
}

#[tokio::test]
async fn transfer_that_was_killed_after_its_last_piece_shows_all_its_bytes() {
    let mut transfer = Transfer::prepare(IMAGE_BYTES).await;
    let mut receiver = transfer.images().store.receive(transfer.manifest.clone()).expect("room");
    let channel = transfer.images().addresses.channel(SERVER.1).expect("an address");
    transfer.wires.limit(u64::MAX, u64::MAX);
    let mut parts = channel.fetch_image(CLUSTER, position(), None, 0, false).await.expect("it has an image");
    while let Some(part) = parts.next().await.expect("nothing is cut") {
        if let replicator_replication::transport::ImagePart::Piece(piece) = part {
            receiver.take(&piece).expect("room");
        }
    }
    drop(receiver);
    transfer.restart();
    assert!(transfer.complete("killed at the end").await < OVERHEAD_BYTES);
}

#[test]
fn partial_transfer_is_kept_when_another_peer_has_another_image() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut transfer = Transfer::prepare(4 * IMAGE_BYTES).await;
        let other = server(&transfer.dir, transfer.environment.clone(), OTHER, 4 * IMAGE_BYTES).await;
        assert_ne!(other, transfer.manifest);
        // Interrupt transfers after 40 KiB, in the middle of a 16 KiB frame, so that the last piece is incomplete.
        let piece = 40 << 10;
        assert!(transfer.cut(u64::MAX, piece).await);
        let mut kept = transfer.kept();
        assert!(kept > 0);
        let fetching = transfer.images().fetching.try_lock().expect("nobody fetches");
        assert!(fetching.is_some(), "what has come must be read again");
        drop(fetching);
        // The order in which the servers are asked must not matter.
        for servers in [[OTHER, SERVER], [SERVER, OTHER]] {
            transfer.wires.limit(u64::MAX, piece);
            transfer.ask(&servers);
            assert!(fetch(transfer.images()).await.is_err());
            assert!(transfer.kept() > kept, "{} bytes after {kept}", transfer.kept());
            kept = transfer.kept();
        }
        transfer.wires.limit(u64::MAX, u64::MAX);
        fetch(transfer.images()).await.expect("it goes on over the connections that broke");
        transfer.check("after three cuts");
        transfer.forget();
        // If no server has the interrupted image any more, the receiver fetches another one.
        assert!(transfer.cut(u64::MAX, piece).await);
        transfer.wires.limit(u64::MAX, u64::MAX);
        transfer.ask(&[OTHER]);
        fetch(transfer.images()).await.expect("the other one gives its own");
        assert_eq!(transfer.installed(), [other]);
    });
}

/// Stores an image without content.
fn image(images: &NodeImages, position: Position) -> ImageManifest {
    let info = ImageInfo {
        position,
        lineage: CLUSTER.1,
        cluster: CLUSTER.0,
        module: ModuleHash([1; 32]),
        engine: "none".into(),
        digest: 4,
        extra: Vec::new(),
        created_us: 6,
    };
    images.store.begin(info).expect("room").finish().expect("room")
}

#[tokio::test]
async fn disputed_images_are_not_sent_to_peers() {
    let dir = folder();
    let images = receiver(&dir, &Environment { threads: Arc::new(OneThread), ..Environment::real() });
    let [good, late, newest] = [5, 7, 9].map(|index| image(&images, Position::new(2, index)));
    images.set_newest(&newest);
    images.set_newest(&late);
    let given = || {
        let served = images.open_for(Position::default(), None, 0).expect("a folder");
        served.map(|served| served.manifest.position())
    };
    assert_eq!(given(), Some(newest.position()));
    let disputed = Divergence { good: Some(LogIndex(6)), ..Divergence::default() };
    images.applier.quarantine.record_divergence(disputed).expect("room");
    assert_eq!(
        (images.newest().map(|image| image.position), given()),
        (Some(newest.position()), Some(good.position()))
    );
    let needed = images.fetch(late.position(), &mut None).await.expect("it is here");
    assert_eq!(needed.position, newest.position());
}

#[tokio::test]
async fn fetched_image_allows_a_purge_only_after_it_was_applied() {
    let dir = folder();
    let images = receiver(&dir, &Environment { threads: Arc::new(OneThread), ..Environment::real() });
    let taken = [3, 5, 7].map(|index| image(&images, Position::new(2, index)));
    images.set_newest(&taken[2]);
    let fetched = [11, 13, 15].map(|index| image(&images, Position::new(2, index)));
    images.retain(KEPT, &[LogIndex(9)]).expect("a folder");
    let indexes = || {
        images
            .list_readable_images()
            .expect("a folder")
            .iter()
            .map(|image| image.position().index.0)
            .collect::<Vec<_>>()
    };
    assert_eq!(indexes(), [5, 7, 13, 15]);
    assert_eq!(*images.purgeable.borrow(), Some(taken[1].position()));
    images.record_loaded(fetched[2].position()).expect("a folder");
    assert_eq!(images.newest().map(|image| image.position), Some(fetched[2].position()));
    assert_eq!((indexes(), *images.purgeable.borrow()), (vec![13, 15], Some(fetched[1].position())));
}

#[tokio::test]
async fn fetching_an_image_keeps_the_history() {
    let mut transfer = Transfer::prepare(IMAGE_BYTES).await;
    transfer.images.as_mut().and_then(Arc::get_mut).expect("nobody else fetches").config.history = Duration::MAX;
    let images = transfer.images();
    let taken = [3, 5, 7].map(|index| image(images, Position::new(2, index)));
    images.set_newest(&taken[2]);
    fetch(images).await.expect("the server has an image");
    let indexes: Vec<u64> = transfer.installed().iter().map(|image| image.position().index.0).collect();
    assert_eq!((indexes, *images.purgeable.borrow()), (vec![3, 5, 7, 50], None));
}

#[tokio::test]
async fn unreadable_last_image_is_kept_and_the_start_is_retried() {
    let dir = folder();
    let network = Arc::new(InMemory(Arc::default()));
    let images = receiver(&dir, &Environment { network, threads: Arc::new(OneThread), ..Environment::real() });
    image(&images, position());
    images.log.purge_through(position()).expect("a log");
    let manifest = files(&dir.path().join("b").join(IMAGES)).into_iter().find(|file| file.ends_with(".manifest"));
    let manifest = manifest.expect("it was written last");
    fs::remove_file(&manifest).expect("a file");
    // Reading address 0 of this file fails with EIO, like a bad sector.
    std::os::unix::fs::symlink("/proc/self/mem", &manifest).expect("a link");
    let error = images.load_initial_image(|_| ()).await.expect_err("nobody else has one");
    assert!(matches!(&error, StartError::Storage(error) if error.is_unread()), "{error}");
    assert!(fs::exists(&manifest).expect("a folder"));
}

#[test]
fn stopped_node_does_not_wait_for_modules() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let dir = folder();
    let images = runtime
        .block_on(async { receiver(&dir, &Environment { threads: Arc::new(OneThread), ..Environment::real() }) });
    drop(runtime);
    assert!(
        images.module_cache.fetch_until_found(ModuleHash([1; 32])).now_or_never().is_none(),
        "it would be needed again at once"
    );
}
