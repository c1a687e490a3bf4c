//! Clients that follow the service: a subscriber, which must get each event once and in order, and a live query, whose
//! results must never go back.

use std::sync::{
    Mutex,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use replicator_client::{Client, Error, Subscription};
use serde::Deserialize;

use super::{
    clients,
    ledger::{self, Effect, Ending, Reply, Values},
};
use crate::{
    events::{count, fail, random},
    system::lock,
};

/// How many events the subscriber has got.
static EVENTS: AtomicU64 = AtomicU64::new(0);
/// The last result of the live query.
static SHOWN: Mutex<Option<Values>> = Mutex::new(None);

/// An event of the service.
#[derive(Deserialize)]
enum Event {
    Happened { number: u64, id: u64, effect: Effect },
}

/// Subscribes to the events. Call this before the first write.
pub(super) async fn subscribe(client: &Client) -> Subscription {
    let mut events = client.subscribe(None, ["effects"], None);
    if let Err(error) = events.established().await {
        fail(&format!("the new cluster accepts no subscription: {error}"));
    }
    events
}

/// Checks each event.
pub(super) async fn follow(mut events: Subscription) {
    loop {
        let Event::Happened { number, id, effect } = match events.next().await {
            Some(Ok(event)) => ledger::parse(&event.payload),
            Some(Err(Error::Unavailable { .. })) => continue,
            other => fail(&format!("the subscription has ended: {other:?}")),
        };
        let before = EVENTS.fetch_add(1, Relaxed);
        if number != before + 1 {
            fail(&format!("after event {before} came event {number}"));
        }
        count("events", 1);
        ledger::on_effect(id, effect);
    }
}

/// Checks the results of a live query, which begins anew from time to time.
pub(super) async fn watch(client: Client) {
    loop {
        let (mut least, mut last) = (ledger::written(), None);
        let mut results = client.watch(clients::values_query(Ending::Success), None);
        for _ in 0..random(1..=100) {
            let values = match results.next().await {
                Some(Ok(answer)) => ledger::parse(&answer.response),
                Some(Err(Error::Unavailable { .. })) => continue,
                other => fail(&format!("the live query has failed: {other:?}")),
            };
            let Reply::Ok(values) = values else { fail("the live query has returned an error") };
            ledger::check_values("a live query", least, values);
            if last.replace(values) == Some(values) {
                fail(&format!("a live query saw {values:?} twice"));
            }
            count("live_results", 1);
            (least, *lock(&SHOWN)) = (values, Some(values));
        }
    }
}

/// Returns what hasn't arrived, if the service has emitted this many events and has these values in the end.
pub(super) fn find_missing(events: u64, values: Values) -> Option<String> {
    let (got, shown) = (EVENTS.load(Relaxed), *lock(&SHOWN));
    if got != events {
        return Some(format!("the subscriber has got {got} of {events} events"));
    }
    (shown != Some(values)).then(|| format!("the live query shows {shown:?} instead of {values:?}"))
}
