//! Tests of a node that is a cluster alone.

use replicator_environment::Environment;
use replicator_machine::Limits;
use replicator_replication::{
    Placement,
    transport::{Envelope, Hello, HelloAnswer, Join},
};
use replicator_types::{DiskId, Incarnation, Lineage, LogIndex};

use super::starting::lone_wait;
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
async fn unvalidated_node_serves_no_client_until_an_unknown_caller_has_responded() {
    let folder = tempfile::tempdir().expect("a folder");
    let node = founding_tests::alone(folder.path(), Limits::default(), Environment::real()).await;
    let (identity, dir) = (&node.identity, &node.identity.folder.dir);
    let own = node.running().expect("the cluster is founded").envelope;
    let serves = || node.requests.running_replica().is_ok();
    let send = |envelope| drop(identity.check_envelope(&envelope));
    let respond = async |disk| {
        let answer = HelloAnswer {
            cluster: Some(own.history()),
            node: "n2".into(),
            disk,
            known_incarnation: Incarnation(0),
            known_durable: LogIndex(0),
            last_log_index: LogIndex(0),
            replaced: false,
            disk_full: false,
        };
        identity.validate(&[answer], true).await;
    };
    send(Envelope { from: DiskId(2), ..own });
    assert!(serves(), "a node that hasn't restarted alone is no copy");

    dir.update(|meta| {
        meta.set_lone_start(Some(LogIndex(1)));
        meta.peers.insert(DiskId(3), Default::default());
    })
    .expect("there is room");
    send(Envelope { from: DiskId(3), ..own });
    send(Envelope { from: DiskId(4), lineage: Lineage(!own.lineage.0), ..own });
    assert!(serves(), "neither a former member nor another lineage shows that the cluster has grown");

    send(Envelope { from: DiskId(5), ..own });
    assert!(!serves() && node.why_not_ready().is_some_and(|why| why.contains("old copy")));
    respond(DiskId(5)).await;
    assert!(serves());

    identity.on_hello(Hello { node: "n2".into(), disk: DiskId(6), ..identity.probe() }).await.expect("an answer");
    assert!(!serves());
    respond(DiskId(6)).await;
    assert!(serves());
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

#[test]
fn lone_voter_waits_for_seconds_only_if_another_computer_can_call() {
    let wait_ms = |reached: &str, listening: &str| {
        let mut config = founding_tests::config("data".as_ref());
        config.peer_address = reached.parse().expect("an address");
        config.peer_listen_address = listening.parse().ok();
        lone_wait(&config).as_millis()
    };
    for local in ["127.0.0.1:7201", "[::1]:7201", "localhost:7201"] {
        assert_eq!([wait_ms(local, ""), wait_ms(local, local)], [400, 400], "{local}");
    }
    for remote in ["10.0.0.1:7201", "0.0.0.0:7201", "n1.example:7201"] {
        assert_eq!([wait_ms(remote, ""), wait_ms(remote, "127.0.0.1:7201")], [10_000, 10_000], "{remote}");
    }
    assert_eq!(wait_ms("127.0.0.1:7201", "127.0.0.1:7202"), 10_000, "a tunnel may lead anywhere");
}
