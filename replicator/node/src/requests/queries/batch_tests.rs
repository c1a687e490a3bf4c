use replicator_environment::Environment;
use replicator_machine::Limits;

use super::*;
use crate::{config::NodeConfig, founding_tests};

#[tokio::test(flavor = "multi_thread")]
async fn batch_ends_when_its_output_has_a_share_of_the_memory_for_clients() {
    let folder = tempfile::tempdir().expect("a folder");
    let config = NodeConfig { client_memory_bytes: 4 << 10, ..founding_tests::config(folder.path()) };
    let node = founding_tests::start(config, Limits::default(), Environment::real()).await;
    // A batch ends at a sixteenth of 4 KiB, which is four of the module's 64-byte answers to the query "h".
    let reads = vec![QueryRequest { session: None, user: None, request: "h".into(), is_shared: false }; 20];
    let (caller, deadline) = (CallerId::default(), Instant::now() + Duration::from_secs(30));
    let batch = node.reads.answer_first(caller, reads.clone(), None, deadline).await;
    assert!(matches!(&batch[0], Some(Ok((reply, _))) if reply.len() == 64), "{batch:?}");
    assert!(batch.len() <= 4, "{} answers", batch.len());
    let all = node.reads.query(caller, &reads, deadline).await;
    assert_eq!(all.iter().flatten().count(), reads.len());
}
