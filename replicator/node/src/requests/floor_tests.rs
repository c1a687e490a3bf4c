use std::{process, time::Duration};

use replicator_environment::Environment;
use replicator_machine::Limits;
use replicator_storage::NodeDir;
use replicator_types::{FEATURE_LEVEL, LEVEL_FLOOR};

use super::*;
use crate::{DamagedLogs, Node, config::NodeConfig, founding_tests};

#[tokio::test(flavor = "multi_thread")]
async fn level_rises_to_the_floor_despite_a_hold() {
    let dir = tempfile::tempdir().expect("a directory");
    NodeDir::open(dir.path(), "n1").and_then(|dir| dir.set_upgrade_hold(true)).expect("the hold is stored");
    let node = founding_tests::alone(dir.path(), Limits::default(), Environment::real()).await;
    node.requests.latest(Instant::now() + Duration::from_secs(30)).await.expect("it serves");
    assert_eq!((node.status().applied.level, node.status().upgrade_held), (LEVEL_FLOOR, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_below_the_floor_serves_nobody_and_says_why() {
    let scratch = tempfile::tempdir().expect("a directory");
    let [original, copy] = ["original", "copy"].map(|name| scratch.path().join(name));
    let founder = founding_tests::alone(&original, Limits::default(), Environment::real()).await;
    // The copy starts from this image, at this program's level. No node raises that level, so it stays below the floor.
    founder.take_image().await.expect("an image");
    assert!(process::Command::new("cp").arg("-R").args([&original, &copy]).status().expect("cp runs").success());
    let config = NodeConfig { level_floor: FEATURE_LEVEL + 1, ..founding_tests::config(&copy) };
    let node = Node::start(config, Environment::real(), DamagedLogs::default()).await.expect("it starts");
    drop(node.health.subscribe().wait_for(|health| health.confirmed).await.expect("the node runs"));
    let last = node.status().last;
    drop(node.requests.applied().wait_for(|state| state.index() >= Some(last)).await.expect("the node runs"));

    let soon = || Instant::now() + Duration::from_millis(300);
    assert!(matches!(node.sessions.open_session(0, soon()).await, Err(NodeError::NotReady(_))));
    assert!(matches!(node.requests.current(soon()).await, Err(NodeError::NotReady(_))));
    assert!(matches!(node.requests.module_for_local_reads(soon()).await, Err(NodeError::NotReady(_))));
    let why = node.why_not_ready().expect("it isn't ready");
    assert!(why.contains(&format!("the cluster has feature level {FEATURE_LEVEL}")), "{why}");
}
