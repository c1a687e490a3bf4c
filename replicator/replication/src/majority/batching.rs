//! Merges the AppendEntries requests queued at a follower, so that fsync latency doesn't limit their throughput.
//!
//! openraft keeps only about 64 requests of a stream in flight. A leader whose other followers are fast sends thousands
//! of small requests per second. A follower with a slow disk would fall ever further behind, and once the quorum needed
//! it, writes would stall until it caught up. The leader still gets one response per request.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Poll, ready},
};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use openraft::EntryPayload;
use tokio::sync::{Semaphore, mpsc};

use super::{
    answering::{AppendResponse, Appends},
    notices::Append,
    types::{Entry, LogId},
};
use crate::transport::Payload;

/// A batch is closed at this many requests, or at `BYTES_MAX` bytes of entries.
const APPENDS_MAX: usize = 1_024;
const BYTES_MAX: usize = 256 << 10;
/// Limit on the bytes of entries that await an fsync. At twice this amount, the log blocks openraft, or fails if the
/// disk is full.
const PIPELINE_BYTES_MAX: u32 = 32 << 20;
/// Approximate overhead of a log record, beyond its payload.
const RECORD_BYTES: usize = 64;

/// Merges consecutive `appends` into batches for `pipeline`, and splits each batch's response into one response per
/// request. Only requests that have already arrived are merged, so batching adds no latency.
pub(super) fn in_batches(
    appends: Appends,
    pipeline: impl FnOnce(Appends) -> BoxStream<'static, AppendResponse>,
) -> BoxStream<'static, AppendResponse> {
    let mut appends = appends.peekable();
    let batches = stream::poll_fn(move |context| {
        let Some(mut batch) = ready!(appends.poll_next_unpin(context)) else { return Poll::Ready(None) };
        let (mut ends, mut bytes) = (vec![end(&batch)], log_bytes(&batch));
        while ends.len() < APPENDS_MAX
            && bytes < BYTES_MAX
            && let Poll::Ready(Some(next)) = Pin::new(&mut appends).poll_peek(context)
            && (next.vote, next.prev_log_id) == (batch.vote, end(&batch))
            && let Poll::Ready(Some(next)) = appends.poll_next_unpin(context)
        {
            ends.push(end(&next));
            bytes += log_bytes(&next);
            batch.leader_commit = batch.leader_commit.max(next.leader_commit);
            batch.entries.extend(next.entries);
        }
        Poll::Ready(Some((batch, ends, bytes)))
    });
    // For each batch in flight: the last log id of each merged request, and the batch's permits from `capacity`.
    let (admitted, mut unanswered) = mpsc::unbounded_channel();
    let capacity = Arc::new(Semaphore::new(PIPELINE_BYTES_MAX as usize));
    let batches = batches.then(move |(batch, ends, bytes)| {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(PIPELINE_BYTES_MAX);
        let (share, admitted) = (capacity.clone().acquire_many_owned(bytes), admitted.clone());
        async move {
            let _ = admitted.send((ends, share.await)); // Fails only if the response stream was dropped.
            batch
        }
    });
    let split = move |answer: AppendResponse| {
        let ends = unanswered.try_recv().map(|(ends, _)| ends).unwrap_or_default();
        stream::iter(match answer {
            Ok(Ok(stored)) => ends.into_iter().map(|end| Ok(Ok(end.min(stored)))).collect(),
            error => vec![error], // Responds to the batch's first request, and ends the stream.
        })
    };
    pipeline(batches.boxed()).flat_map(split).boxed()
}

fn end(append: &Append) -> Option<LogId> {
    append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id)
}

fn log_bytes(append: &Append) -> usize {
    let bytes = |entry: &Entry| match &entry.payload {
        EntryPayload::Normal(Payload(payload)) => payload.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    append.entries.iter().map(|entry| RECORD_BYTES + bytes(entry)).sum()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use replicator_types::{DiskId, Position};

    use super::{
        super::types::{Vote, log_id},
        *,
    };

    fn append(term: u64, previous: u64, last: u64, entry_bytes: usize) -> Append {
        let at = |index| log_id(Position::new(1, index));
        let entry =
            |index| Entry { log_id: at(index), payload: EntryPayload::Normal(Payload(vec![0; entry_bytes].into())) };
        Append {
            vote: Vote::new(term, DiskId(1)),
            prev_log_id: Some(at(previous)),
            entries: (previous + 1..=last).map(entry).collect(),
            leader_commit: Some(at(previous)),
        }
    }

    /// Returns the number of entries and the commit index of each batch, and the index of each answer. The stream stays
    /// open.
    fn run(appends: Vec<Append>) -> (Vec<(usize, u64)>, Vec<u64>) {
        let (seen, batches) = std::sync::mpsc::channel();
        let store = move |batch: Append| -> AppendResponse {
            seen.send((batch.entries.len(), batch.leader_commit.unwrap().index)).unwrap();
            Ok(Ok(end(&batch)))
        };
        let mut answers =
            in_batches(stream::iter(appends).chain(stream::pending()).boxed(), |all| all.map(store).boxed());
        let answers = std::iter::from_fn(|| answers.next().now_or_never().flatten());
        let answers = answers.map(|answer| answer.unwrap().unwrap().unwrap().index).collect();
        (batches.try_iter().collect(), answers)
    }

    #[test]
    fn waiting_appends_are_stored_together_and_answered_one_by_one() {
        let appends = vec![append(1, 0, 2, 1), append(1, 2, 2, 1), append(1, 2, 3, 1), append(1, 3, 3, 1)];
        assert_eq!(run(appends), (vec![(3, 3)], vec![2, 2, 3, 3]));
    }

    #[test]
    fn large_entries_wait_until_earlier_ones_are_answered() {
        let appends = stream::iter(0..3).map(|index| append(1, index, index + 1, 12 << 20));
        let mut taken = None;
        let mut answers = in_batches(appends.boxed(), |batches| {
            taken = Some(batches);
            stream::iter([Ok(Ok(None))]).boxed()
        });
        let mut batches = taken.unwrap();
        assert_eq!([(); 3].map(|()| batches.next().now_or_never().is_some()), [true, true, false]);
        assert!(answers.next().now_or_never().is_some());
        assert!(batches.next().now_or_never().flatten().is_some());
    }

    #[test]
    fn batch_ends_at_a_gap_at_another_vote_and_when_it_is_full() {
        let appends = vec![append(1, 0, 1, 1), append(1, 2, 3, 1), append(2, 3, 4, BYTES_MAX), append(2, 4, 5, 1)];
        assert_eq!(run(appends), (vec![(1, 0), (1, 2), (1, 3), (1, 4)], vec![1, 3, 4, 5]));
    }
}
