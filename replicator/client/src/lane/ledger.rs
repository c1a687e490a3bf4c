//! Bookkeeping for the pending calls on a multiplexed stream. No I/O.
//!
//! *Invariants:* the queue is sorted by call number, and each queued request has a waiter. Calls numbered below
//! `taken_below` have left the queue. So the ledger holds only in-flight and abandoned calls. When these total
//! [`CALLS_MAX`], the stream is replaced.

use std::collections::{HashMap, VecDeque, hash_map::Entry};

use tokio::{sync::oneshot, time::Instant};

use super::{CallFailure, StreamEnd, Traffic};

/// Limit on the requests in one message.
pub(super) const MESSAGE_REQUESTS_MAX: usize = 256;
/// Size limit of a message with more than one request.
pub(super) const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// Number of pending calls at which the stream is replaced, because the node may never respond to abandoned calls.
pub(super) const CALLS_MAX: usize = 65_536;

/// Identifies a request on a stream: its session and sequence number, or the number of a query.
pub(super) type Key = ([u8; 16], u64);

/// The channel through which a call gets its result.
pub(super) type Reply<T> = oneshot::Sender<Result<<T as Traffic>::Response, CallFailure>>;

/// A result, and the channel of the call that waits for it.
pub(super) type ReadyResult<T> = (Reply<T>, Result<<T as Traffic>::Response, CallFailure>);

struct Waiter<T: Traffic> {
    number: u64,
    limit: Instant,
    /// The caller's result channel. `None` after the call has timed out.
    reply: Option<Reply<T>>,
    /// The channel for a result that arrives after the timeout.
    late_reply: Option<Reply<T>>,
}

impl<T: Traffic> Waiter<T> {
    /// Returns the channel on which the caller is waiting, if any.
    fn into_reply(self) -> Option<Reply<T>> {
        self.reply.or(self.late_reply)
    }
}

pub(super) struct Ledger<T: Traffic> {
    /// Requests that wait to be sent.
    pub(super) queue: VecDeque<(u64, T::Request)>,
    /// Pending calls, including calls that were abandoned after their request was sent.
    waiters: HashMap<Key, Waiter<T>>,
    /// Receivers for results that arrive after a timeout, by call number. Each stays here until the caller takes it.
    pub(super) late_results: HashMap<u64, oneshot::Receiver<Result<T::Response, CallFailure>>>,
    /// When to call [`Ledger::expired`] next. None if no call waits.
    pub(super) expiry: Option<Instant>,
    next: u64,
    /// Calls with a lower number have been handed to the transport, unless they were abandoned first.
    taken_below: u64,
    /// Number of calls that the node's last message completed.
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

    /// Queues a call that times out at `limit`. Returns its call number, and whether `limit` is now the earliest
    /// deadline.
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

    /// Removes an abandoned call if its request is still queued. A sent request keeps its key reserved, so that its
    /// result isn't delivered to a later call with the same key.
    pub(super) fn give_up(&mut self, number: u64) {
        self.late_results.remove(&number);
        let unsent = self.queue.binary_search_by_key(&number, |&(number, _)| number);
        if let Some((_, request)) = unsent.ok().and_then(|at| self.queue.remove(at)) {
            self.waiters.remove(&T::key(&request, number));
        }
    }

    /// Returns a timeout error, with the caller's channel, for each call whose deadline is at or before `now`.
    /// Timed-out calls that are still queued are removed.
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

    /// Whether `CALLS_MAX` calls are pending, so that the stream must be replaced.
    pub(super) fn is_full(&self) -> bool {
        self.waiters.len() >= CALLS_MAX
    }

    /// Whether more requests are likely to follow shortly: the last message completed several calls, or a call is in
    /// flight.
    pub(super) fn is_busy(&self) -> bool {
        self.answered_last > 1 || self.waiters.len() > self.queue.len()
    }

    /// Dequeues the batch of requests for the next message, and marks them as sent. The queue must not be empty.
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

    /// Matches the results in a node's message to pending calls, and appends each result and its caller's channel to
    /// `ready`.
    pub(super) fn settle(&mut self, reply: T::Reply, ready: &mut Vec<ReadyResult<T>>) {
        self.answered_last = 0;
        for (key, result) in T::results(reply, self.first) {
            let Entry::Occupied(waiter) = self.waiters.entry(key) else { continue }; // A repeated result.
            if waiter.get().number >= self.taken_below {
                continue; // The result is for an earlier call with this key; the current call is unsent.
            }
            self.answered_last += 1;
            ready.extend(waiter.remove().into_reply().map(|reply| (reply, result)));
        }
    }

    /// Marks the stream as ended. Returns an error, with the caller's channel, for each pending call.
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
