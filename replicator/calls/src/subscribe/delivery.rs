//! What a subscription delivers: events in batches, which each protocol turns into its own messages.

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
    /// There are no more events up to this position.
    Progress(pb::Cursor),
}

/// Events that were ready together, in order.
pub struct EventBatch {
    pub(super) lineage: Lineage,
    /// The topics' names, by the push targets of their events.
    pub(super) names: Arc<HashMap<PushTarget, String>>,
    pub(super) events: Vec<Arc<SubscriptionEvent>>,
}

impl EventBatch {
    /// Returns the event with this number, from 0.
    pub fn get(&self, number: usize) -> Option<Event<'_>> {
        Some(Event { batch: self, shared: self.events.get(number)? })
    }

    /// Removes the events that aren't `wanted`.
    pub fn retain(&mut self, wanted: impl Fn(Event<'_>) -> bool) {
        let mut events = mem::take(&mut self.events);
        events.retain(|shared| wanted(Event { batch: self, shared }));
        self.events = events;
    }
}

/// An event in a batch.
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

    /// Returns the event's position. None for an ephemeral event.
    pub fn cursor(self) -> Option<PushCursor> {
        self.shared.cursor
    }

    /// Returns the event as text. `write` is called only for the first subscriber that needs the form with this number.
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

/// Returns the messages of the gRPC method `Subscribe`. Those of a batch are ready together, so tonic sends them in one
/// frame. The batch keeps its payloads counted until the last message is taken.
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
