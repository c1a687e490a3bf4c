//! The calls on a stream that have no result yet. No I/O.
//!
//! *Invariants:* the queue is sorted by call number, and each of its requests has a waiter. Requests below
//! `taken_below` have been given to the transport. So the ledger has no more entries than there are calls in flight,
//! plus the abandoned calls. Once these are [`CALLS_MAX`] together, the stream is replaced.

use std::collections::{HashMap, VecDeque, hash_map::Entry};

use tokio::{sync::oneshot, time::Instant};

use super::{CallFailure, StreamEnd, Traffic};

/// Limit on the requests in one message.
pub(super) const MESSAGE_REQUESTS_MAX: usize = 256;
/// Size limit of a message with more than one request.
pub(super) const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// Limit on the calls without a result. Beyond it, the stream is replaced, because the node may never answer the
/// abandoned calls.
pub(super) const CALLS_MAX: usize = 65_536;

/// Identifies a request on a stream: its session and sequence number, or the number of a query.
pub(super) type Key = ([u8; 16], u64);

/// The channel through which a call gets its result.
pub(super) type Reply<T> = oneshot::Sender<Result<<T as Traffic>::Answer, CallFailure>>;

/// A result, and the channel of the call that waits for it.
pub(super) type ReadyResult<T> = (Reply<T>, Result<<T as Traffic>::Answer, CallFailure>);

struct Waiter<T: Traffic> {
    number: u64,
    limit: Instant,
    /// The caller's channel. None after the call has timed out.
    reply: Option<Reply<T>>,
    /// The channel for a result after the timeout.
    late_reply: Option<Reply<T>>,
}

impl<T: Traffic> Waiter<T> {
    /// The channel on which the caller waits, if it does.
    fn into_reply(self) -> Option<Reply<T>> {
        self.reply.or(self.late_reply)
    }
}

pub(super) struct Ledger<T: Traffic> {
    /// Requests that wait to be sent.
    pub(super) queue: VecDeque<(u64, T::Request)>,
    /// Calls without a result, including those abandoned after their request was sent.
    waiters: HashMap<Key, Waiter<T>>,
    /// The receivers of late results by call number, from a call's timeout until its caller fetches the receiver.
    pub(super) late_results: HashMap<u64, oneshot::Receiver<Result<T::Answer, CallFailure>>>,
    /// When to call [`Ledger::expired`] next. None if no call waits.
    pub(super) expiry: Option<Instant>,
    next: u64,
    taken_below: u64,
    /// How many calls the node's last message answered.
    answered_last: usize,
    /// Key of the first request that was sent on this stream.
    first: Option<Key>,
    pub(super) end: Option<StreamEnd>,
}

impl<T: Traffic> Ledger<T> {
    pub(super) fn new() -> Self {
        Self {
            queue: VecDeque::new(),
            waiters: HashMap::new(),
            late_results: HashMap::new(),
            expiry: None,
            next: 0,
            taken_below: 0,
            answered_last: 0,
            first: None,
            end: None,
        }
    }

    /// Adds a call whose result is awaited until `limit`. Returns its number, and whether its deadline is the earliest
    /// of all calls.
    pub(super) fn submit(
        &mut self,
        request: T::Request,
        limit: Instant,
        reply: Reply<T>,
    ) -> Result<(u64, bool), CallFailure> {
        if let Some(end) = self.end.clone() {
            return Err(CallFailure::Ended { end, sent: false });
        }
        let number = self.next;
        let key = T::key(&request, number);
        let Entry::Vacant(vacant) = self.waiters.entry(key) else { return Err(CallFailure::KeyInUse) };
        vacant.insert(Waiter { number, limit, reply: Some(reply), late_reply: None });
        self.next += 1;
        self.queue.push_back((number, request));
        let is_earliest = self.expiry.is_none_or(|expiry| limit < expiry);
        if is_earliest {
            self.expiry = Some(limit);
        }
        Ok((number, is_earliest))
    }

    /// Removes an abandoned call, unless its request may have reached the node. In that case its result is still to
    /// come, and must not be delivered to the next call with the same key.
    pub(super) fn give_up(&mut self, number: u64) {
        self.late_results.remove(&number);
        let unsent = self.queue.binary_search_by_key(&number, |&(number, _)| number);
        if let Some((_, request)) = unsent.ok().and_then(|at| self.queue.remove(at)) {
            self.waiters.remove(&T::key(&request, number));
        }
    }

    /// Returns the channels of the callers whose limit has passed at `now`, each with a timeout error. Abandons their
    /// calls if they haven't been sent.
    pub(super) fn expired(&mut self, now: Instant) -> Vec<ReadyResult<T>> {
        let (mut missed, mut unsent) = (Vec::new(), Vec::new());
        self.expiry = self.waiters.values().map(|waiter| waiter.limit).filter(|&limit| limit > now).min();
        for waiter in self.waiters.values_mut().filter(|waiter| waiter.limit <= now) {
            let Some(reply) = waiter.reply.take() else { continue };
            let sent = waiter.number < self.taken_below;
            if sent && !reply.is_closed() {
                let (late_reply, late_result) = oneshot::channel();
                waiter.late_reply = Some(late_reply);
                self.late_results.insert(waiter.number, late_result);
            }
            missed.push((reply, Err(CallFailure::TimedOut { sent })));
            if !sent {
                unsent.push(waiter.number);
            }
        }
        unsent.into_iter().for_each(|number| self.give_up(number));
        missed
    }

    /// Whether a call that has timed out still waits for its result.
    pub(super) fn has_overdue_calls(&self) -> bool {
        self.waiters.values().filter_map(|waiter| waiter.late_reply.as_ref()).any(|reply| !reply.is_closed())
    }

    /// Whether there are so many calls without a result that the stream must be replaced.
    pub(super) fn is_full(&self) -> bool {
        self.waiters.len() >= CALLS_MAX
    }

    /// Whether more requests are likely to come in a moment, because several calls were just answered or are in flight.
    pub(super) fn is_busy(&self) -> bool {
        self.answered_last > 1 || self.waiters.len() > self.queue.len()
    }

    /// Removes the requests for the next message from the queue, which must not be empty. From now on they may have
    /// reached the node.
    pub(super) fn take(&mut self) -> Vec<(u64, T::Request)> {
        let (mut count, mut bytes) = (0, 0);
        for (_, request) in self.queue.iter().take(MESSAGE_REQUESTS_MAX) {
            bytes += T::bytes(request);
            if count > 0 && bytes > MESSAGE_BYTES_MAX {
                break;
            }
            count += 1;
        }
        let batch: Vec<_> = self.queue.drain(..count).collect();
        if let (Some((first, request)), Some((last, _))) = (batch.first(), batch.last()) {
            self.first.get_or_insert_with(|| T::key(request, *first));
            self.taken_below = last + 1;
        }
        batch
    }

    /// Handles a message from the node. Adds its results to `ready`, with their channels.
    pub(super) fn settle(&mut self, reply: T::Reply, ready: &mut Vec<ReadyResult<T>>) {
        self.answered_last = 0;
        for (key, result) in T::results(reply, self.first) {
            let Entry::Occupied(waiter) = self.waiters.entry(key) else { continue }; // A repeated result.
            if waiter.get().number >= self.taken_below {
                continue; // The result is for an earlier call with this key: the present one hasn't been sent.
            }
            self.answered_last += 1;
            ready.extend(waiter.remove().into_reply().map(|reply| (reply, result)));
        }
    }

    /// Ends the stream. Returns the channels of all waiting calls.
    pub(super) fn close(&mut self, end: StreamEnd) -> Vec<ReadyResult<T>> {
        let end = self.end.get_or_insert(end).clone();
        self.queue.clear();
        let taken_below = self.taken_below;
        let ended = |number| Err(CallFailure::Ended { end: end.clone(), sent: number < taken_below });
        let waiting = self.waiters.drain().filter_map(|(_, waiter)| Some((waiter.number, waiter.into_reply()?)));
        waiting.map(|(number, reply)| (reply, ended(number))).collect()
    }

    /// The number of queued requests, and of calls without a result.
    #[cfg(test)]
    pub(super) fn len(&self) -> (usize, usize) {
        (self.queue.len(), self.waiters.len())
    }
}
