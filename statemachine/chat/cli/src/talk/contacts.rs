//! Presence and typing indicators: tracks which contacts are online or typing, and sends them the user's own status.
//!
//! Notices are queries that push events. They aren't in the log, and a lost one does no harm, so each is sent once,
//! with a short timeout.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use prost::Message as _;
use replicator_client::{Consistency, Session};
use replicator_proto::chat::v1::{Announce, ChatQuery, Presence, Typing, TypingIn, chat_query::Action};
use tokio::{
    sync::mpsc,
    task::JoinHandle,
    time::{Instant, timeout},
};

use crate::conversation::Conversation;

/// Limit on the accounts that one announcement may name.
const KNOWN_MAX: usize = 100;
/// Minimum time between two typing notices.
const TYPING_EVERY: Duration = Duration::from_secs(3);
/// How long a contact counts as typing after a notice.
const TYPING_FOR: Duration = Duration::from_secs(6);
/// Minimum interval between two presence responses to the same contact.
const RESPONSE_INTERVAL: Duration = Duration::from_secs(1);
/// How long contacts have to respond to a presence request before they count as offline.
pub(super) const PRESENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for sending a notice, and for flushing the queue at exit. Short, because notices are best-effort.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);
/// Limit on queued notices. Further ones are dropped.
const NOTICES_MAX: usize = 16;

/// Handle to a background task that sends typing and presence notices, one at a time.
pub(super) struct Notices {
    queue: mpsc::Sender<Action>,
    sending: JoinHandle<()>,
}

impl Notices {
    /// Spawns the sending task for `session`. The task ends once the handle is dropped and the queue is empty.
    pub(super) fn start(session: Session) -> Self {
        let client = session.client().with_deadline(NOTICE_TIMEOUT);
        let (queue, mut waiting) = mpsc::channel(NOTICES_MAX);
        let sending = tokio::spawn(async move {
            while let Some(action) = waiting.recv().await {
                let query = ChatQuery { action: Some(action) }.encode_to_vec();
                let _ = client.query(query, Consistency::Session, Some(&session)).await; // A lost notice does no harm.
            }
        });
        Self { queue, sending }
    }

    fn send(&self, action: Action) {
        let _ = self.queue.try_send(action); // The queue is full, and a lost notice does no harm.
    }

    /// Tells the accounts in `to` that the user is online or leaving. If `asks` is set, they should respond with their
    /// presence.
    pub(super) fn announce(&self, presence: Presence, to: Vec<String>, asks: bool) {
        self.send(Action::Announce(Announce { presence: presence.into(), to, asks }));
    }

    /// Waits until all notices have been sent or have timed out.
    pub(super) async fn finish(self) {
        drop(self.queue);
        let _ = timeout(NOTICE_TIMEOUT, self.sending).await;
    }
}

/// Accounts that the user has exchanged messages with, and their presence.
#[derive(Default)]
pub(super) struct Contacts {
    known: BTreeSet<String>,
    /// Online contacts, with the time of their last presence notice.
    here: BTreeMap<String, Instant>,
    /// When a presence request was last sent to all contacts. `None` once the responses are due.
    asked: Option<Instant>,
    /// Contacts who have left on one device: when, and whether a presence request was sent to find their other devices.
    leaving: BTreeMap<String, (Instant, bool)>,
    /// Until when each contact counts as typing.
    typing: BTreeMap<String, Instant>,
    answered: BTreeMap<String, Instant>,
    /// The recipient and time of the last typing notice.
    last_typing_notice: Option<(String, Instant)>,
}

impl Contacts {
    /// Adds a contact, who will be told when the user is online.
    pub(super) fn know(&mut self, name: &str) {
        if self.known.len() < KNOWN_MAX {
            self.known.insert(name.to_owned());
        }
    }

    pub(super) fn known(&self) -> impl Iterator<Item = &String> {
        self.known.iter()
    }

    pub(super) fn here(&self) -> impl Iterator<Item = &String> {
        self.here.keys()
    }

    /// Sends a typing notice to `to`, unless the previous notice went there less than `TYPING_EVERY` ago.
    pub(super) fn send_typing(&mut self, to: &Conversation, notices: &Notices, now: Instant) {
        let lately = |(told, at): &(String, Instant)| *told == to.name && now.duration_since(*at) < TYPING_EVERY;
        if !self.last_typing_notice.as_ref().is_some_and(lately) {
            self.last_typing_notice = Some((to.name.clone(), now));
            notices.send(match to.is_group {
                true => Action::TypingIn(TypingIn { conversation: to.id }),
                false => Action::Typing(Typing { to: to.name.clone() }),
            });
        }
    }

    /// Records that the user has finished the message, so that the next one causes a new typing notice.
    pub(super) fn reset_typing_notice(&mut self) {
        self.last_typing_notice = None;
    }

    /// Tells a contact that the user is online, and asks whether the contact is too.
    pub(super) fn greet(&self, name: &str, notices: &Notices) {
        notices.announce(Presence::Here, vec![name.to_owned()], true);
    }

    /// Tells all contacts that the user leaves.
    pub(super) fn leave(&self, notices: &Notices) {
        self.announce(Presence::Gone, false, notices);
    }

    /// Announces the user to all contacts, and requests their presence. Contacts who don't respond will count as
    /// offline.
    pub(super) fn ask(&mut self, notices: &Notices, now: Instant) {
        self.asked = Some(now);
        self.announce(Presence::Here, true, notices);
    }

    fn announce(&self, presence: Presence, asks: bool, notices: &Notices) {
        if !self.known.is_empty() {
            notices.announce(presence, self.known.iter().cloned().collect(), asks);
        }
    }

    /// Handles a presence notice from `name`, and responds if `asks` is set. Returns true if the contact has come
    /// online.
    pub(super) fn handle_presence(
        &mut self,
        name: &str,
        presence: Presence,
        asks: bool,
        notices: &Notices,
        now: Instant,
    ) -> bool {
        self.answered.retain(|_, at| now.duration_since(*at) < RESPONSE_INTERVAL);
        if asks && self.answered.len() < KNOWN_MAX && !self.answered.contains_key(name) {
            self.answered.insert(name.to_owned(), now);
            notices.announce(Presence::Here, vec![name.to_owned()], false);
        }
        match presence {
            Presence::Here => {
                self.leaving.remove(name);
                let is_new = !self.here.contains_key(name);
                if !is_new || self.here.len() < 10 * KNOWN_MAX {
                    self.here.insert(name.to_owned(), now);
                }
                is_new
            }
            Presence::Gone if self.here.contains_key(name) => {
                self.leaving.insert(name.to_owned(), (now, false));
                false
            }
            _ => false,
        }
    }

    /// Returns the contacts who have gone offline on all their devices. After a contact leaves on one device, sends a
    /// presence request to find the others. That request is delayed by `RESPONSE_INTERVAL`, the contacts' rate limit
    /// for responses.
    pub(super) fn left(&mut self, notices: &Notices, now: Instant) -> Vec<String> {
        for (name, (since, asked)) in &mut self.leaving {
            if !*asked && now.duration_since(*since) >= RESPONSE_INTERVAL {
                *asked = true;
                notices.announce(Presence::Here, vec![name.clone()], true);
            }
        }
        let is_due = |_: &String, (since, _): &mut (Instant, bool)| {
            now.duration_since(*since) >= RESPONSE_INTERVAL + PRESENCE_TIMEOUT
        };
        let mut left: Vec<String> = self.leaving.extract_if(.., is_due).map(|(name, _)| name).collect();
        if let Some(asked) = self.asked.take_if(|asked| now.duration_since(*asked) >= PRESENCE_TIMEOUT) {
            let is_silent = |_: &String, heard: &mut Instant| *heard + RESPONSE_INTERVAL < asked;
            left.extend(self.here.extract_if(.., is_silent).map(|(name, _)| name));
        }
        for name in &left {
            self.typing.remove(name);
            self.here.remove(name);
        }
        left
    }

    pub(super) fn start_typing(&mut self, name: &str, now: Instant) {
        if self.typing.len() < KNOWN_MAX {
            self.typing.insert(name.to_owned(), now + TYPING_FOR);
        }
    }

    /// Records that a contact has sent a message, and no longer types.
    pub(super) fn stop_typing(&mut self, name: &str) {
        self.typing.remove(name);
    }

    /// The contacts who are typing now.
    pub(super) fn typing(&mut self, now: Instant) -> impl Iterator<Item = &String> {
        self.typing.retain(|_, until| *until > now);
        self.typing.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notices() -> (Notices, mpsc::Receiver<Action>) {
        let (queue, receiver) = mpsc::channel(NOTICES_MAX);
        (Notices { queue, sending: tokio::spawn(async {}) }, receiver)
    }

    #[tokio::test]
    async fn typing_notices_are_rate_limited_until_the_next_message() {
        let (notices, mut sent) = notices();
        let mut contacts = Contacts::default();
        let now = Instant::now();
        let mut told = |contacts: &mut Contacts, to: &str, seconds: u64| {
            contacts.send_typing(&Conversation::with(to), &notices, now + Duration::from_secs(seconds));
            sent.try_recv().is_ok()
        };
        assert!(told(&mut contacts, "bob", 0));
        assert!(!told(&mut contacts, "bob", 2));
        assert!(told(&mut contacts, "eve", 2), "somebody else");
        assert!(!told(&mut contacts, "eve", 4));
        assert!(told(&mut contacts, "eve", 6));
        contacts.reset_typing_notice();
        assert!(told(&mut contacts, "eve", 7));
    }

    #[tokio::test]
    async fn typing_ends_with_a_message_a_departure_or_a_timeout() {
        let (notices, _sent) = notices();
        let mut contacts = Contacts::default();
        let now = Instant::now();
        for name in ["ada", "bob", "eve"] {
            contacts.start_typing(name, now);
        }
        contacts.stop_typing("ada");
        assert_eq!(contacts.typing(now).collect::<Vec<_>>(), ["bob", "eve"]);
        contacts.handle_presence("bob", Presence::Here, false, &notices, now);
        contacts.handle_presence("bob", Presence::Gone, false, &notices, now);
        contacts.left(&notices, now + Duration::from_secs(5));
        assert_eq!(contacts.typing(now + Duration::from_secs(5)).collect::<Vec<_>>(), ["eve"]);
        assert_eq!(contacts.typing(now + TYPING_FOR).count(), 0);
    }

    #[tokio::test]
    async fn presence_requests_are_answered_individually_and_at_a_limited_rate() {
        let (notices, mut sent) = notices();
        let mut contacts = Contacts::default();
        let now = Instant::now();
        assert!(contacts.handle_presence("bob", Presence::Here, true, &notices, now));
        assert!(!contacts.handle_presence("bob", Presence::Here, true, &notices, now), "no news");
        let answer = Announce { presence: Presence::Here.into(), to: vec!["bob".to_owned()], asks: false };
        assert_eq!(sent.try_recv().ok(), Some(Action::Announce(answer)));
        assert!(sent.try_recv().is_err());
        contacts.handle_presence("bob", Presence::Here, true, &notices, now + RESPONSE_INTERVAL);
        assert!(sent.try_recv().is_ok());
    }

    #[tokio::test]
    async fn contact_has_left_with_the_last_device() {
        let (notices, mut sent) = notices();
        let mut contacts = Contacts::default();
        let start = Instant::now();
        let later = |ms| start + Duration::from_millis(ms);
        contacts.handle_presence("bob", Presence::Here, false, &notices, start);
        contacts.handle_presence("bob", Presence::Gone, false, &notices, later(100));
        assert!(contacts.left(&notices, later(500)).is_empty() && sent.try_recv().is_err(), "asked too early");
        assert!(contacts.left(&notices, later(1_100)).is_empty());
        assert!(sent.try_recv().is_ok(), "bob is asked for another device");
        contacts.handle_presence("bob", Presence::Here, false, &notices, later(1_200));
        assert!(contacts.left(&notices, later(9_000)).is_empty());
        contacts.handle_presence("bob", Presence::Gone, false, &notices, later(9_000));
        contacts.left(&notices, later(10_000));
        assert_eq!(contacts.left(&notices, later(11_000)), ["bob"]);
        assert_eq!(contacts.here().count(), 0);
    }

    #[tokio::test]
    async fn contact_who_has_just_answered_is_still_here_after_a_question() {
        let (notices, _sent) = notices();
        let mut contacts = Contacts::default();
        let start = Instant::now();
        let later = |ms| start + Duration::from_millis(ms);
        contacts.handle_presence("ada", Presence::Here, false, &notices, start);
        contacts.handle_presence("bob", Presence::Here, false, &notices, later(4_500));
        contacts.ask(&notices, later(5_000));
        assert!(contacts.left(&notices, later(5_500)).is_empty(), "the answers aren't due");
        assert_eq!(contacts.left(&notices, later(6_000)), ["ada"]);
        assert_eq!(contacts.here().collect::<Vec<_>>(), ["bob"]);
    }

    #[tokio::test]
    async fn announcement_names_a_limited_number_of_contacts() {
        let (notices, mut sent) = notices();
        let mut contacts = Contacts::default();
        contacts.ask(&notices, Instant::now());
        assert!(sent.try_recv().is_err(), "nobody to tell");
        (0..200).for_each(|n| contacts.know(&n.to_string()));
        contacts.ask(&notices, Instant::now());
        let Ok(Action::Announce(announce)) = sent.try_recv() else { panic!("nothing was told") };
        assert_eq!(announce.to.len(), KNOWN_MAX);
    }
}
