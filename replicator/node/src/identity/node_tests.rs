//! Tests of a node that is a cluster alone.

use std::time::Duration;

use replicator_environment::Environment;
use replicator_machine::Limits;
use replicator_replication::{Placement, transport::Join};
use replicator_storage::{KnownDisk, NodeDir};
use replicator_types::{DiskId, Incarnation, LogIndex};

use crate::{addresses::KnownPeer, founding_tests};

#[tokio::test(flavor = "multi_thread")]
async fn only_node_refuses_its_replacement_and_forgets_former_members() {
    let folder = tempfile::tempdir().expect("a folder");
    let memory = KnownDisk { incarnation: Incarnation(1), start: 1, durable: LogIndex(9) };
    let dir = NodeDir::open(folder.path(), "n1").expect("it is blank");
    dir.update(|meta| meta.peers = [(DiskId(9), memory)].into()).expect("there is room");
    drop(dir);
    let node = founding_tests::alone(folder.path(), Limits::default(), Environment::real()).await;
    let newcomer = Join {
        node: "n1".into(),
        disk: DiskId(7),
        client_address: "127.0.0.1:3".into(),
        peer_address: String::new(),
        witness: false,
        placement: Placement::Ordinary,
        chain: false,
        invited: true,
    };
    let answer = node.identity.on_join(newcomer).await;
    assert!(!answer.accepted && answer.detail.contains("give the new node another name"), "{answer:?}");
    let forgotten = async {
        while !node.identity.folder.dir.meta().peers.is_empty() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), forgotten).await.expect("disk 9 is no member");
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_member_is_named_with_its_present_and_its_former_address() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = founding_tests::alone(folder.path(), Limits::default(), Environment::real()).await;
    // A socket that is bound, but doesn't listen, refuses all connections.
    let sockets = [(); 2].map(|()| {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        socket
    });
    let [present, former] = sockets.each_ref().map(|socket| socket.local_addr().expect("it is bound").to_string());
    let mut peer = KnownPeer::default();
    peer.addresses.extend([present.clone(), former.clone()]);
    let (_, unheard) = node.identity.send_hellos(&[("n2".to_owned(), peer)].into(), false).await;
    let [unheard] = &unheard[..] else { panic!("{unheard:?}") };
    assert_eq!(unheard.why, format!("n2 doesn't answer at {present} or {former}"));
    assert!(unheard.is_down);
}
