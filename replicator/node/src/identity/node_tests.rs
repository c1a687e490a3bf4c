//! Tests of a node that is a cluster alone.

use replicator_environment::Environment;
use replicator_machine::Limits;
use replicator_replication::{
    Placement,
    transport::{Hello, Join},
};
use replicator_types::{DiskId, LogIndex};

use crate::{addresses::KnownPeer, folder::LOG, founding_tests};

#[tokio::test(flavor = "multi_thread")]
async fn only_node_refuses_its_replacement() {
    let folder = tempfile::tempdir().expect("a folder");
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
}

#[tokio::test(flavor = "multi_thread")]
async fn unvalidated_node_reports_no_replacement_and_serves_no_log() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = founding_tests::alone(folder.path(), Limits::default(), Environment::real()).await;
    let (identity, dir) = (&node.identity, &node.identity.folder.dir);
    let history = dir.meta().cluster.expect("the cluster is founded");
    let namesake = Hello { disk: DiskId(7), last_log_index: LogIndex(0), ..identity.probe() };
    while dir.meta().members.is_empty() {
        tokio::task::yield_now().await;
    }
    for is_validated in [true, false] {
        dir.update(|meta| meta.set_lone_start((!is_validated).then_some(LogIndex(1)))).expect("there is room");
        let answer = identity.on_hello(namesake.clone()).await.expect("an answer");
        assert_eq!((answer.replaced, node.logs.end(history, LOG).is_ok()), (is_validated, is_validated));
    }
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
