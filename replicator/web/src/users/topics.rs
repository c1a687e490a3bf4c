//! Authorizes subscriptions. The module decides who may follow a topic, in a query that its interface names.
//!
//! A subscription watches that query for each of its topics, as a live query. An event is held back until the query has
//! a result that holds at the event's log index or later. So no event follows the write that ends the right, and other
//! writes cost no evaluation. The live queries are replaced when the access rules change (safety rule 24).

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{FutureExt as _, Stream, StreamExt as _, future::join_all, stream};
use replicator_calls::current_state;
use replicator_node::{CallerId, LiveQuery, LiveResult, Node, NodeError, QueryRequest, RulesVersion};
use replicator_types::{LogIndex, User, is_planted};
use serde_json::Value;
use tonic::{Code, Status};

use crate::{
    DEADLINE, errors,
    http::Application,
    memory::CallMemory,
    subscribe::{Delivery, EventBatch},
};

/// How long a verdict is reused for later events. A query may read state that it doesn't declare, such as a variable in
/// TypeScript, and no write invalidates its verdict then.
const VERDICT_AGE_MAX: Duration = Duration::from_secs(10);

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

/// A subscriber's right to follow its topics, which any write can end.
pub struct Permission {
    /// Has only the topics that aren't refused.
    subscriber: Subscriber,
    /// The version of the access rules under which `queries` were chosen.
    rules: RulesVersion,
    /// Each topic with its authorization query. Empty if the module has no such query, and so admits everybody.
    queries: Vec<(String, LiveQuery)>,
}

/// Topics that the user may not follow, each with the reason.
type Refusals = Vec<(String, Status)>;

/// Topics with the result of their authorization query. None if this node no longer evaluates the query.
type Verdicts = Vec<(String, Option<LiveResult>)>;

type Message = Result<Delivery, Status>;

/// An item of the stream that [`Permission::guard`] returns.
pub(crate) enum Guarded {
    Message(Message),
    /// Access to this topic was revoked. The consumer must filter its events out of all later messages.
    Refused(String, Status),
}

impl Subscriber {
    /// Checks that the user may subscribe to all topics.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if a topic is denied, or the error of the module's query.
    pub async fn check(&self) -> Result<Permission, Status> {
        let (permission, refused) = self.authorize().await?;
        refused.into_iter().next().map_or(Ok(permission), |(_, refusal)| Err(refusal))
    }

    /// Asks the module about each topic, after a linearizable read. The permission covers the topics that aren't refused.
    ///
    /// # Errors
    /// If this node can't query the module now.
    pub(crate) async fn authorize(&self) -> Result<(Permission, Refusals), Status> {
        let mut state = self.node.requests.latest(deadline()).await.map_err(|error| self.status(error))?;
        loop {
            let described = self.application.description(&self.node, state.module).await?;
            let mut permission = Permission { subscriber: self.clone(), rules: state.rules, queries: Vec::new() };
            let Some(method) = described.topics() else { return Ok((permission, Vec::new())) };
            permission.queries = self.watch_topics(method)?;
            let verdicts = permission.verdicts_at(self.applied_index(), |_| true).await?;
            // Retry if another module was activated meanwhile: it may lack `method`, or give it another meaning.
            let after = current_state(&self.node, deadline()).await?;
            if after.module == state.module {
                let refused = self.refusals(verdicts)?;
                permission.revoke(&refused);
                return Ok((permission, refused));
            }
            state = after;
        }
    }

    /// Starts the live query `method` for each topic.
    fn watch_topics(&self, method: &str) -> Result<Vec<(String, LiveQuery)>, Status> {
        // Pages that need no events subscribe to the empty topic, to which no module sends any.
        let topics = || self.topics.iter().filter(|topic| !topic.is_empty());
        let queries = topics().map(|topic| {
            let request = format!("{{{}:[{}]}}", Value::from(method), Value::from(topic.as_str()));
            QueryRequest { session: None, user: self.user.clone(), request: request.into(), is_shared: false }
        });
        let queries = self.node.reads.watch_permissions(self.caller, queries.collect());
        Ok(topics().cloned().zip(queries.map_err(|error| self.status(error))?).collect())
    }

    /// Returns the topics whose verdict is anything but `true`.
    ///
    /// # Errors
    /// If this node has failed to evaluate a query, so that the client should try again.
    fn refusals(&self, verdicts: Verdicts) -> Result<Refusals, Status> {
        let mut refused = Vec::new();
        for (topic, verdict) in verdicts {
            let ended = || Status::unavailable("this node no longer checks the permission; go on at another node");
            let refusal = match verdict.ok_or_else(ended)?.reply.map_err(|error| self.status(error)) {
                Ok(reply) if reply[..] == *br#"{"ok":true}"# => continue,
                Ok(_) => {
                    let who = name_in_refusal(self.user.as_ref());
                    Status::permission_denied(format!("{who} may not follow the topic {topic:?}"))
                }
                Err(status) if matches!(status.code(), Code::Unavailable | Code::ResourceExhausted) => {
                    return Err(status);
                }
                Err(trap) => trap,
            };
            refused.push((topic, refusal));
        }
        Ok(refused)
    }

    fn applied_index(&self) -> LogIndex {
        self.node.requests.applied_index()
    }

    fn status(&self, error: NodeError) -> Status {
        errors::error_with_details(&self.node, error).into()
    }
}

impl Permission {
    pub(crate) fn topics(&self) -> &[String] {
        &self.subscriber.topics
    }

    /// Keeps only the topics for which `is_followed` returns true.
    pub(crate) fn retain(&mut self, is_followed: impl Fn(&str) -> bool) {
        self.subscriber.topics.retain(|topic| is_followed(topic));
        self.queries.retain(|(topic, _)| is_followed(topic));
    }

    /// Forwards the `messages` of a subscription, and inserts a [`Guarded::Refused`] when a topic is revoked. Ends with
    /// an error if the permission can't be checked.
    pub(crate) fn guard<S: Stream<Item = Message> + Send>(self, messages: S) -> impl Stream<Item = Guarded> + Send {
        let steps = stream::unfold(Some((self, Box::pin(messages))), |running| async move {
            let (mut permission, mut messages) = running?;
            let (mut message, mut refused) = (messages.next().await?, Vec::new());
            if let Ok(delivery) = &message
                && let Err(status) = permission.review(delivery, &mut refused).await
            {
                message = Err(status);
            }
            let running = message.is_ok().then_some((permission, messages));
            let refused = refused.into_iter().map(|(topic, status)| Guarded::Refused(topic, status));
            Some((stream::iter(refused.chain([Guarded::Message(message)])), running))
        });
        steps.flatten()
    }

    /// Forwards `messages` until access to any topic is revoked. The client learns the reason when it resubscribes.
    pub fn until_revoked<S: Stream<Item = Message> + Send>(self, messages: S) -> impl Stream<Item = Message> + Send {
        tokio_stream::StreamExt::map_while(self.guard(messages), |guarded| match guarded {
            Guarded::Message(message) => Some(message),
            Guarded::Refused(..) => None,
        })
    }

    /// Revokes the topics that the user may no longer follow, and adds them to `refused`. Events wait for the verdicts
    /// on their topics. Progress messages are heartbeats, so they use only the verdicts that have already changed.
    ///
    /// The slow paths are boxed, so that an idle subscription reserves no memory for them.
    async fn review(&mut self, delivery: &Delivery, refused: &mut Refusals) -> Result<(), Status> {
        let rules = self.subscriber.node.requests.try_current().map(|state| state.rules);
        let may_be_outdated = rules.map_or(matches!(delivery, Delivery::Events(_)), |rules| rules != self.rules);
        if may_be_outdated && !is_planted("kept-subscription") {
            Box::pin(self.adopt_new_rules(refused)).await?;
        }
        if self.queries.is_empty() {
            return Ok(());
        }
        let verdicts = match delivery {
            Delivery::Events(batch) => Box::pin(self.verdicts_on(batch)).await?,
            Delivery::Progress(_) => self.changed_verdicts(),
        };
        let denied = self.subscriber.refusals(verdicts)?;
        // A module that was activated meanwhile may have another authorization query.
        if !denied.is_empty() && !Box::pin(self.adopt_new_rules(refused)).await? {
            self.revoke(&denied);
            refused.extend(denied);
        }
        Ok(())
    }

    /// Authorizes the subscriber again if the access rules have changed, and returns whether they have. Adds the revoked
    /// topics to `refused`.
    async fn adopt_new_rules(&mut self, refused: &mut Refusals) -> Result<bool, Status> {
        let Subscriber { node, application, .. } = &self.subscriber;
        let state = current_state(node, deadline()).await?;
        if state.rules == self.rules {
            return Ok(false);
        }
        // A module that admits everybody needs no linearizable read.
        if application.description(node, state.module).await?.topics().is_none() {
            (self.rules, self.queries) = (state.rules, Vec::new());
        } else {
            let (permission, denied) = self.subscriber.authorize().await?;
            *self = permission;
            refused.extend(denied);
        }
        Ok(true)
    }

    /// Returns verdicts on the topics of `batch` that are at least as recent as its events.
    async fn verdicts_on(&mut self, batch: &EventBatch) -> Result<Verdicts, Status> {
        let last = batch.iter().try_fold(LogIndex(0), |last, event| Some(last.max(event.cursor()?.index)));
        let index = match last {
            Some(index) => index,
            // A query's event has no log index, and may come from a replica that is ahead of this one.
            None => {
                let subscriber = &self.subscriber;
                subscriber.node.requests.latest(deadline()).await.map_err(|error| subscriber.status(error))?;
                subscriber.applied_index()
            }
        };
        let mut topics = BTreeSet::new();
        topics.extend(batch.iter().map(|event| event.topic()));
        self.verdicts_at(index, |topic| topics.contains(topic)).await
    }

    /// Returns verdicts that hold at the log index `index` or later, on the topics for which `is_wanted` returns true.
    async fn verdicts_at(&mut self, index: LogIndex, is_wanted: impl Fn(&str) -> bool) -> Result<Verdicts, Status> {
        let now = Instant::now();
        let since = now.checked_sub(VERDICT_AGE_MAX).unwrap_or(now);
        let (topics, queries): (Vec<_>, Vec<_>) = (self.queries.iter_mut())
            .filter(|(topic, _)| is_wanted(topic))
            .map(|(topic, query)| (topic.clone(), query.result_at(index, since)))
            .unzip();
        let late = |_| Status::unavailable("the permission wasn't checked in time; try again, or another node");
        let results = tokio::time::timeout(DEADLINE, join_all(queries)).await.map_err(late)?;
        Ok(topics.into_iter().zip(results).collect())
    }

    /// Returns the verdicts that differ from the last ones, without waiting.
    fn changed_verdicts(&mut self) -> Verdicts {
        let changed = |(topic, query): &mut (String, LiveQuery)| {
            query.next().now_or_never().map(|verdict| (topic.clone(), verdict))
        };
        self.queries.iter_mut().filter_map(changed).collect()
    }

    fn revoke(&mut self, refused: &Refusals) {
        let refused: BTreeSet<&str> = refused.iter().map(|(topic, _)| topic.as_str()).collect();
        self.retain(|topic| !refused.contains(topic));
    }
}

fn deadline() -> Instant {
    Instant::now() + DEADLINE
}

/// Returns the caller's name for an error message. Hides a login secret's hash, which would mean nothing to the reader.
fn name_in_refusal(user: Option<&User>) -> &str {
    match user.map(User::as_str) {
        None => "an anonymous caller",
        Some(name) if name.starts_with("login:") => "this caller",
        Some(name) => name,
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
