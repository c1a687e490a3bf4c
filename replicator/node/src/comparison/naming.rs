//! Locates the first difference between two replicas, by bisection. Running digests that differ once stay different, so
//! a few requests to the other replica are enough.
//!
//! The exact entry is found while both replicas still have the digests of all entries. For older entries, the result is
//! a range between two checkpoints.

use std::time::Duration;

use replicator_machine::{Command, Entry};
use replicator_replication::{Member, transport::DigestAt};
use replicator_storage::Log as _;
use replicator_types::{Digest, LogIndex, codec};
use sha2::{Digest as _, Sha256};

use super::{Comparison, PERIOD};
use crate::quarantine::{Divergence, DivergentRequest};

/// The most requests to the other replica in one search for the first difference. Each narrows the range to a
/// twentieth.
const QUESTIONS_MAX: usize = 16;
/// How many of these requests may fail. The search isn't repeated later, because the digests are soon gone.
const FAILURES_MAX: u32 = 3;
/// How long the other replica may work on one request.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// How many characters of a request are shown.
const PREVIEW_CHARS: usize = 64;

/// Returns the digest to compare: with `answers`, the running digest of all answers, otherwise the hash of the state.
pub(super) fn value(at: DigestAt, answers: bool) -> Option<Digest> {
    if answers { Some(at.digest) } else { at.state }
}

impl Comparison {
    /// Narrows down where a difference began, by comparing digests with a node that has the other result. Adds the
    /// request if the exact entry is found.
    pub(super) async fn narrow(&self, other: &Member, found: &mut Divergence) {
        let Ok(channel) = self.addresses.member(other) else { return };
        let digests = &self.applier.quarantine.digests;
        let mut failures = 0;
        for _ in 0..QUESTIONS_MAX {
            let picked = digests.between(found.equal, found.index, !found.answers);
            if picked.is_empty() {
                break;
            }
            let asked = channel.digests(self.running.envelope.history(), &picked, &[], ANSWER_MAX).await;
            if asked.is_err() && failures < FAILURES_MAX {
                failures += 1;
                tokio::time::sleep(PERIOD).await;
                continue;
            }
            let Ok(answer) =
                asked.inspect_err(|error| tracing::warn!(%error, "the search for the first difference ended early"))
            else {
                break;
            };
            let compared = answer.digests.iter().filter_map(|theirs| {
                let here = value(digests.at(theirs.index)?, found.answers)?;
                Some((theirs.index, here, value(*theirs, found.answers)?))
            });
            let compared: Vec<_> = compared.filter(|_| answer.disk == other.disk).collect();
            let before = (found.equal, found.index);
            let different = compared.iter().filter(|(_, here, there)| here != there);
            if let Some(first) = different.min_by_key(|(index, ..)| *index)
                && first.0 < found.index
            {
                (found.index, found.here, found.there) = *first;
            }
            // Equal states after the first difference don't count, because states can become equal again.
            let equal = compared.iter().filter(|(index, here, there)| here == there && *index < found.index);
            found.equal = equal.map(|(index, ..)| *index).max().max(found.equal);
            if (found.equal, found.index) == before {
                break; // The other node has no digests in between.
            }
        }
        found.exact = found.answers && found.equal.is_some_and(|equal| equal.next() == found.index);
        found.request = if found.exact { self.request_at(found.index) } else { None };
    }

    /// Returns the request in the entry at `index`, if it has one and is still in the log.
    fn request_at(&self, index: LogIndex) -> Option<DivergentRequest> {
        let record = self.log.read(index, index.next(), usize::MAX).ok()?.into_iter().next()?;
        let encoded = self.running.strategy.decode_committed(record).ok()?.1?;
        let entry: Entry = codec::decode(&encoded).ok()?;
        let (Command::Request { session, sequence, request, .. }
        | Command::UserRequest { session, sequence, request, .. }) = entry.command
        else {
            return None;
        };
        let text = String::from_utf8_lossy(&request[..request.len().min(4 * PREVIEW_CHARS)]);
        Some(DivergentRequest {
            session,
            sequence,
            sha256: Sha256::digest(&request).into(),
            bytes: request.len() as u64,
            preview: text.chars().take(PREVIEW_CHARS).collect(),
        })
    }
}
