//! The streams of a pipeline: the current stream, which gets new requests, and timed-out (*overdue*) streams, whose
//! responses are still accepted (see [`crate::race`]).

use std::{future::poll_fn, task::Poll, time::Duration};

use futures::{
    FutureExt as _, StreamExt as _,
    future::{Either, Join, Ready, join, ready},
    stream::FuturesUnordered,
};
use replicator_proto::replicator::v1 as pb;

use crate::{
    attempts::{Target, after},
    channel::CallChannel,
    lane::{CallFailure, Executions, Lane, PendingCall},
    race::OVERDUE_MAX,
};

pub(super) type CallResult = Result<pb::ExecuteResponse, CallFailure>;

/// Yields a request's sequence number and result.
type InFlight = Join<Ready<u64>, Either<PendingCall<Executions>, Ready<CallResult>>>;

/// A pipeline's stream to one node. It carries the requests in `first..unsent` that were still pending when due to be
/// sent.
pub(super) struct Stream {
    pub(super) target: Target,
    /// The lowest pending sequence number when the stream was opened. A sequence gap reported for this request is real,
    /// and not caused by an earlier request failing on this stream.
    pub(super) first: u64,
    /// The first sequence number that hasn't been sent on this stream.
    pub(super) unsent: u64,
    channel: CallChannel,
    in_flight: FuturesUnordered<InFlight>,
    lane: Lane<Executions>,
}

impl Stream {
    pub(super) fn open(target: Target, first: u64) -> Self {
        let channel = target.link.channel().separate();
        let lane = Lane::open(channel.clone(), Duration::MAX);
        Self { target, first, unsent: first, channel, in_flight: FuturesUnordered::new(), lane }
    }

    /// Sends a request without a time limit, because the driver handles the deadlines of callers.
    pub(super) fn send(&mut self, request: pb::ExecuteRequest) {
        let sequence = request.sequence;
        let answer = match self.lane.call(request, after(Duration::MAX)) {
            Ok(waiting) => Either::Left(waiting),
            Err(failure) => Either::Right(ready(Err(failure))),
        };
        self.in_flight.push(join(ready(sequence), answer));
    }

    /// Returns a result that is already available, with its request's sequence number.
    pub(super) fn take_answer(&mut self) -> Option<(u64, CallResult)> {
        self.in_flight.next().now_or_never().flatten()
    }
}

#[derive(Default)]
pub(super) struct Streams {
    pub(super) current: Option<Stream>,
    /// Timed-out streams whose responses are still accepted, oldest first.
    pub(super) overdue: Vec<Stream>,
}

/// A request's result, with the stream that delivered it.
pub(super) struct Arrival {
    pub(super) stream: Stream,
    pub(super) was_current: bool,
    pub(super) answered: (u64, CallResult),
}

impl Streams {
    /// Waits for a result on any stream. Removes that stream, and returns it with the result.
    pub(super) async fn next_arrival(&mut self) -> Arrival {
        poll_fn(|context| {
            let mut streams = self.overdue.iter_mut().chain(&mut self.current).enumerate();
            let found = streams.find_map(|(at, stream)| match stream.in_flight.poll_next_unpin(context) {
                Poll::Ready(answered) => Some((at, answered?)),
                Poll::Pending => None,
            });
            let Some((at, answered)) = found else { return Poll::Pending };
            let was_current = at == self.overdue.len();
            let stream = self.current.take_if(|_| was_current).unwrap_or_else(|| self.overdue.remove(at));
            Poll::Ready(Arrival { stream, was_current, answered })
        })
        .await
    }

    /// Stops sending on the current stream, but keeps it open.
    pub(super) fn retire_current(&mut self) {
        self.overdue.extend(self.current.take());
        if self.overdue.len() > OVERDUE_MAX {
            self.overdue.remove(0);
        }
    }

    /// Makes `stream` current again, because it delivered a result first. Closes the streams that carry only duplicates
    /// of its requests, so that they don't compete for bandwidth.
    pub(super) fn return_to(&mut self, stream: Stream) {
        self.retire_current();
        self.overdue.retain(|other| other.unsent > stream.unsent);
        self.current = Some(stream);
    }

    /// Whether any stream has received a frame of a large response within the last `period`.
    pub(super) fn is_receiving(&self, period: Duration) -> bool {
        self.overdue.iter().chain(&self.current).any(|stream| stream.channel.is_receiving(period))
    }
}
