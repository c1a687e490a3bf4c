//! The feed of the interactive mode: delivers pushed events, and every few seconds the number of unread messages.

use std::{collections::BTreeSet, time::Duration};

use prost::Message as _;
use replicator_client::{Consistency, Cursor, Error, Event as Arrived, Session};
use replicator_proto::chat::v1::{self as chat, ChatPush, ChatQuery, chat_push, chat_query};
use tokio::sync::mpsc;

use crate::{
    account::{Reply, answer},
    failure::{explain, last_attempt_message, needs_login},
};

/// Interval for polling the unread count, which also reveals the connected node.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Base timeout of the unread count query. The previous query's duration is added, to allow for slow links.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) enum FeedEvent {
    /// The subscription has started: no later event is missed.
    Subscribed,
    /// An event from the log, and the subscription cursor after it.
    Push(chat_push::Event, Cursor),
    /// A typing or presence notice, which isn't in the log.
    Notice(chat_push::Event),
    /// Events were missed, because the cursor has expired. Another `Subscribed` follows.
    Missed,
    /// A poll result: the responding node, and the mailbox's unread count.
    Unread { node: String, unread: u64 },
    /// No server can be reached, for this reason. The feed keeps trying.
    Lost(String),
    /// The session has ended.
    Ended(anyhow::Error),
}

/// Delivers the events of `session` and `topics`, beginning now.
pub(super) async fn listen(
    session: Session,
    topics: BTreeSet<String>,
    account: String,
    events: mpsc::Sender<FeedEvent>,
) {
    let subscribe = || session.client().subscribe(Some(&session), topics.iter().cloned(), None);
    let (mut subscription, mut began) = (subscribe(), false);
    loop {
        let next = if began {
            match subscription.next_event().await {
                Some(next) => next.map(Some),
                None => return,
            }
        } else {
            subscription.established().await.map(|_| None)
        };
        let event_to_send = match next {
            Ok(None) => {
                began = true;
                Some(FeedEvent::Subscribed)
            }
            Ok(Some(Arrived::Push(push))) => event(&push.payload).map(|event| FeedEvent::Push(event, push.cursor)),
            Ok(Some(Arrived::Ephemeral { payload, .. })) => event(&payload).map(FeedEvent::Notice),
            Err(Error::Unavailable { cause, .. }) => Some(FeedEvent::Lost(cause.message().to_owned())),
            Err(Error::CursorExpired { .. }) => {
                // The missed events are lost. Subscribe again from now on.
                (subscription, began) = (subscribe(), false);
                Some(FeedEvent::Missed)
            }
            Err(error) => {
                let _ = events.send(FeedEvent::Ended(explain(error, &account))).await; // The program may be ending.
                return;
            }
        };
        if let Some(event_to_send) = event_to_send
            && events.send(event_to_send).await.is_err()
        {
            return;
        }
    }
}

/// Decodes a pushed event. Returns `None` if it is malformed, or has a type from a newer module version.
fn event(payload: &[u8]) -> Option<chat_push::Event> {
    ChatPush::decode(payload).ok()?.event
}

/// Queries the number of unread messages every `POLL_INTERVAL`.
pub(super) async fn poll_unread(session: Session, account: String, events: mpsc::Sender<FeedEvent>) {
    let mut took = Duration::ZERO;
    let query = ChatQuery { action: Some(chat_query::Action::WhoAmI(chat::WhoAmI {})) }.encode_to_vec();
    loop {
        let (client, began) = (session.client().with_deadline(POLL_TIMEOUT + took), tokio::time::Instant::now());
        let answered = client.query(query.clone(), Consistency::Session, Some(&session)).await;
        took = began.elapsed().min(session.client().deadline());
        let poll_unread = answered.map_err(|error| explain(error, &account)).and_then(|answered| {
            let reply = answer(&answered.response, &account)?;
            let unread = if let Reply::LoggedIn(me) = reply { me.unread } else { 0 };
            Ok(FeedEvent::Unread { node: answered.node_id, unread })
        });
        let event_to_send = poll_unread.unwrap_or_else(|error| match needs_login(&error) {
            true => FeedEvent::Ended(error),
            false => FeedEvent::Lost(last_attempt_message(&error)),
        });
        if events.send(event_to_send).await.is_err() {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
