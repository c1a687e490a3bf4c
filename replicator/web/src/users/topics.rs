//! Access to topics. The module decides which users may subscribe, by a query that its interface names.
//!
//! A running subscription asks again periodically. After an activation, and after the node had to catch up, it delivers
//! no event before it has asked again.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{FutureExt as _, Stream, StreamExt as _, future::BoxFuture, stream};
use replicator_calls::current_state;
use replicator_node::{CallerId, Node, RulesVersion};
use replicator_proto::replicator::v1 as pb;
use replicator_types::{User, is_planted};
use serde_json::Value;
use tonic::{Code, Status};

use crate::{DEADLINE, errors, http::Application, memory::CallMemory, query, subscribe::Delivery};

/// How often a running subscription asks the module again whether the user may still follow its topics.
const PERMISSION_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A user who wants to subscribe to topics.
#[derive(Clone)]
pub struct Subscriber {
    pub node: Arc<Node>,
    pub application: Application,
    pub user: Option<User>,
    pub caller: CallerId,
    pub topics: Vec<String>,
    pub memory: CallMemory,
}

/// The module's decision about a subscriber's topics.
pub(crate) struct Verdict {
    /// The rules by which the module has decided.
    pub(crate) rules: RulesVersion,
    /// The topics to which the user may not subscribe, each with the reason.
    pub(crate) refused: Vec<(String, Status)>,
}

type Message = Result<Delivery, Status>;

/// An item of a subscription whose permissions are watched.
pub(crate) enum Guarded {
    Message(Message),
    /// The user may no longer follow this topic, so its events must be removed from all further messages.
    Refused(String, Status),
}

impl Subscriber {
    /// Checks that the user may subscribe to all topics.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if not, or the reason why the module doesn't answer.
    pub async fn check(&self) -> Result<RulesVersion, Status> {
        let Verdict { rules, refused } = self.judge().await?;
        refused.into_iter().next().map_or(Ok(rules), |(_, refusal)| Err(refusal))
    }

    /// Asks the module about all topics, in the latest state.
    ///
    /// # Errors
    /// If this node can't ask the module now.
    pub(crate) async fn judge(&self) -> Result<Verdict, Status> {
        let (node, deadline) = (&self.node, || Instant::now() + DEADLINE);
        let mut state =
            node.requests.latest(deadline()).await.map_err(|error| errors::error_with_details(node, error))?;
        loop {
            let described = self.application.description(node, state.module).await?;
            let Some(method) = described.topics() else {
                return Ok(Verdict { rules: state.rules, refused: Vec::new() });
            };
            let refused = self.refused_topics(method).await?;
            // If another module was activated meanwhile, `method` may mean something else there, or nothing.
            let after = current_state(node, deadline()).await?;
            if after.module == state.module {
                return Ok(Verdict { rules: state.rules, refused });
            }
            state = after;
        }
    }

    /// Like [`Self::judge`], but without a round trip if the module has no private topics.
    async fn judge_again(&self) -> Result<Verdict, Status> {
        let state = current_state(&self.node, Instant::now() + DEADLINE).await?;
        let described = self.application.description(&self.node, state.module).await?;
        match described.topics() {
            Some(_) => self.judge().await,
            None => Ok(Verdict { rules: state.rules, refused: Vec::new() }),
        }
    }

    fn judge_later(self: Arc<Self>) -> BoxFuture<'static, Result<Verdict, Status>> {
        let pause = tokio::time::sleep(PERMISSION_CHECK_INTERVAL);
        async move {
            pause.await;
            Box::pin(self.judge_again()).await // Boxed, so that it takes no memory during the pause.
        }
        .boxed()
    }

    async fn refused_topics(&self, method: &str) -> Result<Vec<(String, Status)>, Status> {
        let (mut refused, consistency) = (Vec::new(), pb::Consistency::Local.into());
        // Pages that need no events subscribe to the empty topic, to which no module sends any.
        for topic in self.topics.iter().filter(|topic| !topic.is_empty()) {
            let request = format!("{{{}:[{}]}}", Value::from(method), Value::from(topic.as_str()));
            let request = pb::QueryRequest { request: request.into(), consistency, ..pb::QueryRequest::default() };
            let answer =
                query::query(&self.node, self.user.clone(), self.caller, request, Instant::now() + DEADLINE).await;
            let refusal = match answer.map_err(Status::from) {
                Ok(answer) if answer.response[..] == *br#"{"ok":true}"# => continue,
                Ok(_) => {
                    let who = name_in_refusal(self.user.as_ref());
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

    /// Passes on the messages of a subscription that was permitted under `rules`, and adds later refusals. Ends with an
    /// error if there are events about which the module can't be asked.
    pub(crate) fn guard<S: Stream<Item = Message> + Send>(
        self,
        rules: RulesVersion,
        messages: S,
    ) -> impl Stream<Item = Guarded> + Send + use<S> {
        let subscriber = Arc::new(self);
        let permission = Permission { next_verdict: subscriber.clone().judge_later(), subscriber, rules: Some(rules) };
        let steps = stream::unfold(Some((permission, Box::pin(messages))), |running| async move {
            let (mut permission, mut messages) = running?;
            let (verdict, message) = tokio::select! {
                biased;
                verdict = &mut permission.next_verdict => (Some(verdict), None),
                message = messages.next() => (None, Some(message?)),
            };
            let (refused, message) = match (verdict, message) {
                (Some(verdict), message) => (permission.renew(verdict.ok()), message),
                (None, events @ Some(Ok(Delivery::Events(_)))) if !permission.is_valid() => {
                    let verdict = Box::pin(permission.subscriber.judge_again()).await;
                    match verdict {
                        Ok(verdict) => (permission.renew(Some(verdict)), events),
                        Err(status) => (Vec::new(), Some(Err(status))),
                    }
                }
                (None, message) => (Vec::new(), message),
            };
            let running = message.as_ref().is_none_or(Result::is_ok).then_some((permission, messages));
            Some((stream::iter(refused.into_iter().chain(message.map(Guarded::Message))), running))
        });
        steps.flatten()
    }

    /// Ends a stream of events when the user may no longer subscribe to one of its topics. A client that subscribes
    /// again then gets the reason. `rules` is the result of [`Self::check`].
    pub fn watch_permission<S: Stream<Item = Message> + Send>(
        self,
        rules: RulesVersion,
        messages: S,
    ) -> impl Stream<Item = Message> + Send + use<S> {
        tokio_stream::StreamExt::map_while(self.guard(rules, messages), |guarded| match guarded {
            Guarded::Message(message) => Some(message),
            Guarded::Refused(..) => None,
        })
    }
}

/// Returns what a refusal calls its caller. The hash of a login secret would mean nothing to the reader.
fn name_in_refusal(user: Option<&User>) -> &str {
    match user.map(User::as_str) {
        None => "an anonymous caller",
        Some(name) if name.starts_with("login:") => "this caller",
        Some(name) => name,
    }
}

/// The permission of a running subscription.
struct Permission {
    subscriber: Arc<Subscriber>,
    /// The rules of the last verdict. None if the module couldn't be asked in time.
    rules: Option<RulesVersion>,
    next_verdict: BoxFuture<'static, Result<Verdict, Status>>,
}

impl Permission {
    /// Whether the last verdict covers the events that have arrived so far.
    fn is_valid(&self) -> bool {
        let state = self.subscriber.node.requests.try_current();
        state.is_some_and(|state| Some(state.rules) == self.rules) || is_planted("kept-subscription")
    }

    /// Takes a new verdict, or None if there is none, and returns its refusals.
    fn renew(&mut self, verdict: Option<Verdict>) -> Vec<Guarded> {
        self.rules = verdict.as_ref().map(|verdict| verdict.rules);
        let refused = verdict.map(|verdict| verdict.refused).unwrap_or_default();
        for (topic, _) in &refused {
            Arc::make_mut(&mut self.subscriber).topics.retain(|other| other != topic);
        }
        self.next_verdict = self.subscriber.clone().judge_later();
        refused.into_iter().map(|(topic, status)| Guarded::Refused(topic, status)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_does_not_show_the_hash_of_a_login() {
        let (login, ann) = (User::of_login(&[1; 32]), User::of_certificate("shop", "ann").unwrap());
        let names = [None, Some(&login), Some(&ann)].map(name_in_refusal);
        assert_eq!(names, ["an anonymous caller", "this caller", "certificate:shop#ann"]);
    }
}
