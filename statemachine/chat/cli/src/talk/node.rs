//! Finds out which node the interactive mode is connected to, and whether the cluster can serve requests.

use std::time::Duration;

use prost::Message as _;
use replicator_client::{Consistency, Error, Session};
use replicator_proto::chat::v1::{self as chat, ChatQuery, chat_query};
use tokio::{sync::mpsc, time::Instant};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Base timeout of a poll. The previous poll's duration is added, to allow for slow links.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Every `POLL_INTERVAL`, sends the id of the responding node, or why none responds. The query is linearizable, so it
/// fails at a node without a quorum.
pub(super) async fn poll(session: Session, results: mpsc::Sender<Result<String, String>>) {
    let mut took = Duration::ZERO;
    let query = ChatQuery { action: Some(chat_query::Action::WhoAmI(chat::WhoAmI {})) }.encode_to_vec();
    loop {
        let (client, began) = (session.client().with_deadline(POLL_TIMEOUT + took), Instant::now());
        let result = match client.query(query.clone(), Consistency::Linearizable, Some(&session)).await {
            Ok(answered) => Some(Ok(answered.node_id)),
            Err(Error::Unavailable { cause, .. }) => Some(Err(cause.message().to_owned())),
            Err(_) => None, // The feed reports the end of the session.
        };
        took = began.elapsed().min(session.client().deadline());
        if let Some(result) = result
            && results.send(result).await.is_err()
        {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
