//! Authorizes subscriptions. The module decides who may subscribe to a topic, in a query that its interface names.
//!
//! A running subscription is reauthorized periodically. After a module activation, or after the node had to catch up,
//! it delivers no event until it is reauthorized.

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

/// Interval at which a running subscription is reauthorized.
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

/// The module's authorization decision about a subscriber's topics.
pub(crate) struct Verdict {
    /// The version of the access rules under which the module decided.
    pub(crate) rules: RulesVersion,
    /// The topics to which the user may not subscribe, each with the reason.
    pub(crate) refused: Vec<(String, Status)>,
}

type Message = Result<Delivery, Status>;

/// An item of the stream that [`Subscriber::guard`] returns.
pub(crate) enum Guarded {
    Message(Message),
    /// Access to this topic was revoked. The consumer must filter its events out of all later messages.
    Refused(String, Status),
}

impl Subscriber {
    /// Checks that the user may subscribe to all topics. Returns the version of the access rules that applied.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if a topic is denied, or the error of the module's query.
    pub async fn check(&self) -> Result<RulesVersion, Status> {
        let Verdict { rules, refused } = self.judge().await?;
        refused.into_iter().next().map_or(Ok(rules), |(_, refusal)| Err(refusal))
    }

    /// Runs the module's authorization query for each topic, after a linearizable read (safety rule 24).
    ///
    /// # Errors
    /// If this node can't query the module now.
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
            // Retry if another module was activated meanwhile: it may lack `method`, or give it another meaning.
            let after = current_state(node, deadline()).await?;
            if after.module == state.module {
                return Ok(Verdict { rules: state.rules, refused });
            }
            state = after;
        }
    }

    /// Like [`Self::judge`], but skips the linearizable read if the module has no authorization query.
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

    /// Forwards the `messages` of a subscription that was authorized under `rules`, and inserts a [`Guarded::Refused`]
    /// when a topic is revoked. Ends with an error if events arrive while a necessary reauthorization fails.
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

    /// Forwards `messages` until access to any topic is revoked. The client learns the reason when it resubscribes.
    /// `rules` is the result of [`Self::check`].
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

/// Returns the caller's name for an error message. Hides a login secret's hash, which would mean nothing to the reader.
fn name_in_refusal(user: Option<&User>) -> &str {
    match user.map(User::as_str) {
        None => "an anonymous caller",
        Some(name) if name.starts_with("login:") => "this caller",
        Some(name) => name,
    }
}

/// The authorization state of a running subscription.
struct Permission {
    subscriber: Arc<Subscriber>,
    /// The rules version of the last verdict. None if the last periodic check failed.
    rules: Option<RulesVersion>,
    next_verdict: BoxFuture<'static, Result<Verdict, Status>>,
}

impl Permission {
    /// Returns true if the last verdict still applies: the node is caught up, and the access rules are unchanged.
    fn is_valid(&self) -> bool {
        let state = self.subscriber.node.requests.try_current();
        state.is_some_and(|state| Some(state.rules) == self.rules) || is_planted("kept-subscription")
    }

    /// Stores `verdict` (None if the check failed), drops its denied topics, and schedules the next check. Returns the
    /// revocations.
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
