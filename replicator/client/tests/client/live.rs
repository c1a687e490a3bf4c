use replicator_client::{Cursor, Error, Lineage, LogIndex};

use crate::fake::{Cluster, Fault, LINEAGE};

#[tokio::test(start_paused = true)]
async fn live_query_continues_at_another_node_after_its_last_result() {
    let cluster = Cluster::start(3).await;
    cluster.state().results = vec!["1", "2", "trap", "3"];
    cluster.everywhere(&[Fault::BreaksAfter(2), Fault::Broken, Fault::BreaksAfter(1)]);
    let client = cluster.client();
    let mut results = client.watch("q", None);
    for expected in ["1", "2"] {
        assert_eq!(results.next().await.unwrap().unwrap().response, expected);
    }
    assert!(matches!(results.next().await, Some(Err(Error::ModuleTrapped { .. }))));
    assert_eq!(results.next().await.unwrap().unwrap().response, "3");
    assert_eq!(cluster.state().known_tags, [&b""[..], b"2", b"2", b"trap"]);

    let cursor = Cursor { lineage: Lineage(LINEAGE), log_index: LogIndex(4), ordinal: u32::MAX };
    assert_eq!((results.cursor(), client.log_index_seen()), (Some(cursor), LogIndex(4)));
}

#[tokio::test(start_paused = true)]
async fn live_query_reports_unreachable_nodes_and_continues_later() {
    let cluster = Cluster::start(1).await;
    cluster.state().results = vec!["1"];
    cluster.at(0, &vec![Fault::Broken; 200]);
    let client = cluster.builder().deadline(std::time::Duration::from_millis(100)).build().unwrap();
    let mut results = client.watch("q", None);
    assert!(matches!(results.next().await, Some(Err(Error::Unavailable { .. }))));
    cluster.at(0, &[]);
    assert_eq!(results.next().await.unwrap().unwrap().response, "1");
}
