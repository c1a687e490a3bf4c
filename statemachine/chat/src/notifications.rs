//! Notifications for browsers whose page is closed, by Web Push.
//!
//! A notification is delayed by a few seconds, and dropped if the message is read on any device meanwhile. Each device
//! gets one notification per conversation, about the newest message. Encryption costs much fuel, so each notification
//! is sent in its own timer call.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use p256::{PublicKey, SecretKey, ecdsa::SigningKey};
use replicator_proto::chat::v1::{Done, SetWebPush, chat_response};
use statemachine::{Context, Output, SessionId};

use crate::{
    Chat,
    accounts::{Account, AccountId},
    conversations::Seat,
    encode::reply,
    message::{ConversationId, StoredMessage},
    refusal::Refusal,
    web_push::{Recipient, authorization, derive, valid_until_s},
};

/// Delay before a notification is sent. An open web client reports read messages within two seconds.
const DELAY_US: i64 = 5_000_000;
const ENDPOINT_BYTES_MAX: usize = 1_024;
const TEXT_BYTES_MAX: usize = 500;
/// Maximum number of newest unread messages that are scanned for a message to notify about.
const NEWEST_MAX: usize = 100;
/// Number of consecutive delivery failures after which a subscription is removed.
const FAILURES_MAX: u8 = 5;
/// Maximum number of push services whose `Authorization` header is cached.
const SIGNATURES_MAX: usize = 16;
/// TTL of a notification: how long the push service stores it for an offline browser.
const KEPT_S: u32 = 24 * 3_600;

/// A device's Web Push subscription.
#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) recipient: Recipient,
    /// How many notifications have failed since the last successful one.
    pub(crate) failures: u8,
}

/// A queued notification to an account about unread messages in a conversation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Notification {
    pub(crate) due_us: i64,
    pub(crate) account: AccountId,
    pub(crate) conversation: ConversationId,
    /// The last device to which the notification was sent, or 0.
    pub(crate) sent_to: u64,
}

/// Web Push state. *Invariant:* `waiting` contains exactly the `(account, conversation)` pairs in `queue`.
#[derive(Debug, Default)]
pub(crate) struct Notifications {
    /// The VAPID key that identifies this server to push services. Created once `web_push_contact` is set.
    pub(crate) key: Option<SigningKey>,
    /// Cache of `(expiry in seconds, Authorization header)` by push service origin. Signing a header costs a fifth of a
    /// call's fuel.
    signatures: BTreeMap<String, (i64, String)>,
    queue: VecDeque<Notification>,
    waiting: BTreeSet<(AccountId, ConversationId)>,
    /// Accounts that have had a Web Push subscription. Entries aren't removed when a subscription ends.
    subscribers: BTreeSet<AccountId>,
}

impl Notifications {
    pub(crate) fn queue(&self) -> impl Iterator<Item = &Notification> {
        self.queue.iter()
    }

    /// Queues `notification`. Returns false, without queuing it, if the account already has one queued for the
    /// conversation.
    pub(crate) fn push(&mut self, notification: Notification) -> bool {
        let is_new = self.waiting.insert((notification.account, notification.conversation));
        if is_new {
            self.queue.push_back(notification);
        }
        is_new
    }

    /// Returns the header `Authorization` for a request to the push service at `origin`.
    fn authorization(&mut self, origin: &str, contact: &str, time_us: i64) -> Option<String> {
        let until_s = valid_until_s(time_us);
        if let Some((known_s, header)) = self.signatures.get(origin)
            && *known_s == until_s
        {
            return Some(header.clone());
        }
        if self.signatures.len() >= SIGNATURES_MAX {
            self.signatures.pop_first();
        }
        let header = authorization(self.key.as_ref()?, origin, contact, until_s);
        self.signatures.insert(origin.to_owned(), (until_s, header.clone()));
        Some(header)
    }

    fn pop(&mut self) {
        if let Some(Notification { account, conversation, .. }) = self.queue.pop_front() {
            self.waiting.remove(&(account, conversation));
        }
    }
}

/// Whether the account wants to be notified of a message.
fn is_notable(account: &Account, seat: &Seat, message: &StoredMessage<'_>) -> bool {
    let own = &account.identity;
    let is_news = message.extras.notice.is_none() || message.added_names().iter().any(|added| *added == *own.name);
    message.from != own.id && is_news && (!seat.is_muted || message.mentions_account(own.id))
}

impl Chat {
    pub(crate) fn set_web_push(
        &mut self,
        session: SessionId,
        set: &SetWebPush,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let own = self.own(session)?.identity.id;
        let device = self.device(session).ok_or_else(|| Refusal::invalid("this login has no device key"))?.id;
        let subscription = if set.endpoint.is_empty() { None } else { Some(Box::new(subscription(set)?)) };
        self.subscribe(own, device, subscription);
        reply(output, chat_response::Result::Done(Done {}));
        Ok(())
    }

    /// Sets or ends the subscription of a device. Returns false if there is no such device.
    pub(crate) fn subscribe(&mut self, own: AccountId, device: u64, subscription: Option<Box<Subscription>>) -> bool {
        let account = self.accounts.get_mut(own);
        let device = account.and_then(|account| account.devices.iter_mut().find(|known| known.id == device));
        let Some(device) = device else { return false };
        if subscription.is_some() {
            self.notifications.subscribers.insert(own);
        }
        device.web_push = subscription;
        true
    }

    /// Schedules notifications of a new message.
    pub(crate) fn schedule_notifications(&mut self, message: &StoredMessage<'_>) {
        if self.notifications.subscribers.is_empty() {
            return;
        }
        let subscribers = &self.notifications.subscribers;
        let accounts: Vec<AccountId> = match self.groups.get(&message.to) {
            Some(group) => subscribers.intersection(&group.members).copied().collect(),
            None => subscribers.get(&message.to).copied().into_iter().collect(),
        };
        let due_us = message.time_us + DELAY_US;
        for account in accounts {
            let conversation = message.conversation(account);
            let is_waiting = self.notifications.waiting.contains(&(account, conversation));
            let Some(member) = self.accounts.get(account).filter(|_| !is_waiting) else { continue };
            let is_notable = member.seats.get(&conversation).is_some_and(|seat| is_notable(member, seat, message));
            if is_notable && member.devices.iter().any(|device| device.web_push.is_some()) {
                self.notifications.push(Notification { due_us, account, conversation, sent_to: 0 });
            }
        }
    }

    /// Creates the server's key if notifications were just set up.
    pub(crate) fn create_web_push_key(&mut self, context: &Context) {
        if self.notifications.key.is_none() && !self.config.web_push_contact.is_empty() {
            let bytes = derive("chat.v1 web push", &[&context.seed, &context.index.to_le_bytes()]);
            // The bytes are an invalid P-256 scalar with probability 2^-32. The next timer call then tries again.
            self.notifications.key = SigningKey::from_slice(&bytes).ok();
        }
    }

    /// The server's public key, for browsers. None if notifications aren't set up.
    pub(crate) fn web_push_key(&self) -> Option<Box<[u8]>> {
        let key = self.notifications.key.as_ref().filter(|_| !self.config.web_push_contact.is_empty())?;
        Some(key.verifying_key().to_sec1_bytes())
    }

    /// Sends the first queued notification to its next device, or dequeues it if no device is left. Returns false if no
    /// notification is due.
    pub(crate) fn send_notification(&mut self, context: &Context, output: &mut Output) -> bool {
        let Some(next) = self.notifications.queue.front().copied().filter(|next| next.due_us <= context.time_us) else {
            return false;
        };
        match self.notification_request(context, next) {
            Some((device, request)) => {
                output.fetch(fetch_id(next.account, device), &request);
                self.notifications.queue[0].sent_to = device;
            }
            None => self.notifications.pop(),
        }
        true
    }

    /// Drops the next notification, because sending it has failed.
    pub(crate) fn drop_notification(&mut self) {
        self.notifications.pop();
    }

    /// Returns the id of the next device to notify, and the HTTP request for its push service. Returns `None` if no
    /// device is left, the messages were read, or Web Push is disabled.
    fn notification_request(&mut self, context: &Context, next: Notification) -> Option<(u64, Vec<u8>)> {
        let contact = Some(&self.config.web_push_contact).filter(|contact| !contact.is_empty())?;
        let account = self.accounts.get(next.account)?;
        let devices =
            account.devices.iter().filter(|device| device.id > next.sent_to && device.is_valid(context.time_us));
        let subscribed = devices.filter_map(|device| Some((device.id, &device.web_push.as_ref()?.recipient)));
        let (device, recipient) = subscribed.min_by_key(|(id, _)| *id)?;
        let text = self.notification_text(account, next.conversation)?;

        let random =
            [&context.seed[..], &context.index.to_le_bytes(), &next.account.to_le_bytes(), &device.to_le_bytes()];
        let once = SecretKey::from_slice(&derive("chat.v1 notification", &random)).ok()?;
        let salt = derive("chat.v1 salt", &random);
        let salt = salt.first_chunk().expect("a hash has 32 bytes");
        let authorization = self.notifications.authorization(recipient.origin(), contact, context.time_us)?;
        // The push service replaces an undelivered notification with the same topic. Apple decodes the topic as
        // base64url.
        let topic = BASE64_URL_SAFE_NO_PAD.encode(next.conversation.to_be_bytes());
        let head = format!(
            ":method: POST\n:url: {}\nauthorization: {authorization}\ncontent-encoding: aes128gcm\n\
             content-type: application/octet-stream\nttl: {KEPT_S}\nurgency: high\ntopic: {topic}\n\n",
            recipient.endpoint
        );
        Some((device, [head.as_bytes(), &recipient.encrypt(&text, &once, salt)].concat()))
    }

    /// Describes the newest unread message of a conversation, in the format of `SetWebPush`.
    fn notification_text(&self, account: &Account, conversation: ConversationId) -> Option<String> {
        let (seat, thread) = (account.seats.get(&conversation)?, self.thread(account, conversation).ok()?);
        let first_unread = self.unread(account, conversation).first_after(0)?;
        let newest = thread.after(first_unread - 1).rev().take(NEWEST_MAX);
        let mut newest = newest.filter_map(|id| Some((id, self.messages.get(id)?)));
        let (id, message) = newest.find(|(_, message)| is_notable(account, seat, message))?;
        let title = match self.groups.get(&conversation) {
            Some(group) if message.mentions_account(account.identity.id) => {
                format!("{} mentions you in {}", message.from_name, group.name)
            }
            Some(group) => format!("{} in {}", message.from_name, group.name),
            None => message.from_name.to_string(),
        };
        let text = if message.text.is_empty() {
            message.extras.file.as_ref().map_or("", |file| &file.name)
        } else {
            &message.text
        };
        Some(format!("{conversation}\n{id}\n{title}\n{}", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]))
    }

    /// Handles a push service's HTTP response. Removes the subscription if it is gone or has failed `FAILURES_MAX`
    /// times.
    pub(crate) fn take_push_answer(&mut self, fetch: [u8; 16], answer: &[u8], output: &mut Output) {
        let (account, device) = (number(&fetch[..8]), number(&fetch[8..]));
        let devices = self.accounts.get_mut(account).map(|account| &mut account.devices);
        let device = devices.and_then(|devices| devices.iter_mut().find(|known| known.id == device));
        let Some(subscription) = device.and_then(|device| device.web_push.as_mut()) else { return };
        let line = answer.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let is_ended = match line.strip_prefix(b":status: ") {
            Some([b'2', ..]) => {
                subscription.failures = 0;
                false
            }
            // The browser has ended the subscription.
            Some(b"404" | b"410") => true,
            _ => {
                let (why, endpoint) = (String::from_utf8_lossy(line), &subscription.recipient.endpoint);
                output.log(&format!("a notification wasn't sent to {endpoint}: {why}"));
                subscription.failures += 1;
                subscription.failures >= FAILURES_MAX
            }
        };
        if is_ended {
            self.subscribe(account, number(&fetch[8..]), None);
        }
    }
}

fn fetch_id(account: AccountId, device: u64) -> [u8; 16] {
    (u128::from(account) | (u128::from(device) << 64)).to_le_bytes()
}

fn number(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes.try_into().expect("half of an id has 8 bytes"))
}

fn subscription(set: &SetWebPush) -> Result<Subscription, Refusal> {
    // Forbid braces: the URL goes into a fetch request, where the node would expand `{secret:NAME}` to a secret.
    let is_plain = set.endpoint.bytes().all(|byte| byte.is_ascii_graphic() && !b"{}\"\\".contains(&byte));
    let is_url = ["https://", "http://"].iter().any(|start| set.endpoint.starts_with(start));
    if !is_plain || !is_url || set.endpoint.len() > ENDPOINT_BYTES_MAX {
        return Err(Refusal::invalid("the endpoint isn't the URL of a push service"));
    }
    let public_key = PublicKey::from_sec1_bytes(&set.public_key);
    let public_key = public_key.map_err(|_| Refusal::invalid("the subscription's public key isn't one of P-256"))?;
    let secret = set.auth_secret.as_slice().try_into();
    let secret = secret.map_err(|_| Refusal::invalid("the subscription's secret has 16 bytes"))?;
    let recipient = Recipient { endpoint: set.endpoint.as_str().into(), public_key, secret };
    Ok(Subscription { recipient, failures: 0 })
}
