//! Access to topics. The module decides which users may subscribe, by a query that its interface names.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{Stream, StreamExt as _, stream};
use replicator_node::Node;
use replicator_proto::replicator::v1 as pb;
use replicator_types::User;
use serde_json::Value;
use tonic::{Code, Status};

use crate::{DEADLINE, http::Application, memory::CallMemory, query};

/// How often a running subscription asks the module again whether the user may still follow its topics.
const PERMISSION_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A user who wants to subscribe to topics.
#[derive(Clone)]
pub struct Subscriber {
    pub node: Arc<Node>,
    pub application: Application,
    pub user: Option<User>,
    pub topics: Vec<String>,
    pub memory: CallMemory,
}

impl Subscriber {
    /// Checks that the user may subscribe to all topics.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if not, or the reason why the module doesn't answer.
    pub async fn check(&self) -> Result<(), Status> {
        self.refused_topics().await?.into_iter().next().map_or(Ok(()), |(_, refusal)| Err(refusal))
    }

    /// Returns the topics to which the user may not subscribe, each with the reason.
    ///
    /// # Errors
    /// If this node can't ask the module now.
    pub(crate) async fn refused_topics(&self) -> Result<Vec<(String, Status)>, Status> {
        let mut refused = Vec::new();
        let (_, described) = self.application.active_description(&self.node).await?;
        let Some(method) = described.topics() else { return Ok(refused) };
        // Pages that need no events subscribe to the empty topic, to which no module sends any.
        for topic in self.topics.iter().filter(|topic| !topic.is_empty()) {
            let request = format!("{{{}:[{}]}}", Value::from(method), Value::from(topic.as_str()));
            let request = pb::QueryRequest { request: request.into(), ..pb::QueryRequest::default() };
            let answer = query::query(&self.node, self.user.clone(), request, Instant::now() + DEADLINE).await;
            let refusal = match answer.map_err(Status::from) {
                Ok(answer) if answer.response[..] == *br#"{"ok":true}"# => continue,
                Ok(_) => {
                    let who = self.user.as_ref().map_or("an anonymous caller", User::as_str);
                    Status::permission_denied(format!("{who} may not follow the topic {topic:?}"))
                }
                Err(status) if matches!(status.code(), Code::Unavailable | Code::ResourceExhausted) => {
                    return Err(status);
                }
                Err(trap) => trap,
            };
            refused.push((topic.clone(), refusal));
        }
        Ok(refused)
    }

    /// Asks the module again and again, and returns each topic to which the user may no longer subscribe.
    pub(crate) fn later_refusals(self) -> impl Stream<Item = (String, Status)> + Send {
        let refusals = stream::unfold(self, |mut subscriber| async move {
            tokio::time::sleep(PERMISSION_CHECK_INTERVAL).await;
            let mut refused = subscriber.refused_topics().await.unwrap_or_default();
            refused.retain(|(_, refusal)| refusal.code() == Code::PermissionDenied);
            subscriber.topics.retain(|topic| refused.iter().all(|(refused, _)| refused != topic));
            Some((stream::iter(refused), subscriber))
        });
        refusals.flatten()
    }

    /// Ends a stream of events when the user may no longer subscribe to one of its topics. A client that subscribes
    /// again then gets the reason.
    pub fn watch_permission<S: Stream>(self, events: S) -> impl Stream<Item = S::Item> + use<S> {
        events.take_until(async move { drop(pin!(self.later_refusals()).next().await) })
    }
}
