//! Protocol-independent items of a subscription stream, which gRPC and HTTP each encode as their own messages.

use std::{borrow::Cow, collections::HashMap, mem, sync::Arc};

use futures::{Stream, StreamExt as _, stream};
use replicator_machine::PushCursor;
use replicator_node::{PushTarget, SubscriptionEvent};
use replicator_proto::replicator::v1::{self as pb, subscribe_response::Item};
use replicator_types::Lineage;
use tonic::Status;

use super::client_cursor;

pub enum Delivery {
    Events(EventBatch),
    /// All events up to this cursor have been delivered.
    Progress(pb::Cursor),
}

/// Consecutive events of one subscription, in delivery order.
pub struct EventBatch {
    pub(super) lineage: Lineage,
    /// Topic name by push recipient.
    pub(super) names: Arc<HashMap<PushTarget, String>>,
    pub(super) events: Vec<Arc<SubscriptionEvent>>,
}

impl EventBatch {
    /// Returns the event at the zero-based index `number`.
    pub fn get(&self, number: usize) -> Option<Event<'_>> {
        Some(Event { batch: self, shared: self.events.get(number)? })
    }

    pub fn iter(&self) -> impl Iterator<Item = Event<'_>> {
        self.events.iter().map(|shared| Event { batch: self, shared })
    }

    /// Keeps only the events for which `wanted` returns true.
    pub fn retain(&mut self, wanted: impl Fn(Event<'_>) -> bool) {
        let mut events = mem::take(&mut self.events);
        events.retain(|shared| wanted(Event { batch: self, shared }));
        self.events = events;
    }
}

/// A borrowed event of an [`EventBatch`].
#[derive(Clone, Copy)]
pub struct Event<'a> {
    batch: &'a EventBatch,
    shared: &'a SubscriptionEvent,
}

impl<'a> Event<'a> {
    /// Returns the name of the event's topic. Empty for an event to the subscriber's session.
    pub fn topic(self) -> &'a str {
        self.batch.names.get(&self.shared.push.to).map_or("", String::as_str)
    }

    /// Returns the event's cursor, or `None` for an ephemeral event (one from a query, which isn't retained).
    pub fn cursor(self) -> Option<PushCursor> {
        self.shared.cursor
    }

    /// Returns the event encoded by `write`. The text is cached per `form` (an encoding's index) for all subscribers,
    /// if the client memory limit allows.
    pub fn text(self, form: usize, write: impl FnOnce(pb::SubscribeResponse) -> String) -> Cow<'a, str> {
        self.shared.text(form, || write(self.response()))
    }

    fn response(self) -> pb::SubscribeResponse {
        let (topic, payload) = (self.topic().to_owned(), self.shared.push.payload.clone());
        let item = match self.cursor() {
            Some(at) => Item::Push(pb::Push { cursor: Some(client_cursor(self.batch.lineage, at)), topic, payload }),
            None => Item::Ephemeral(pb::EphemeralPush { topic, payload }),
        };
        pb::SubscribeResponse { item: Some(item) }
    }
}

/// Flattens `deliveries` into `Subscribe` responses. A batch's messages are ready at once, so tonic can coalesce them
/// into one frame. The batch's payloads stay accounted until its last message is taken.
pub fn responses(
    deliveries: impl Stream<Item = Result<Delivery, Status>>,
) -> impl Stream<Item = Result<pb::SubscribeResponse, Status>> {
    deliveries.flat_map(|delivery| {
        let (single, batch) = match delivery {
            Ok(Delivery::Events(batch)) => (None, Some(batch)),
            Ok(Delivery::Progress(at)) => (Some(Ok(pb::SubscribeResponse { item: Some(Item::Progress(at)) })), None),
            Err(status) => (Some(Err(status)), None),
        };
        let events = (0..).map_while(move |number| Some(Ok(batch.as_ref()?.get(number)?.response())));
        stream::iter(single.into_iter().chain(events))
    })
}
