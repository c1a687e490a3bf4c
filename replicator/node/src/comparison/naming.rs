//! Locates the first difference between two replicas, by an n-ary search. Once running digests differ they stay
//! different, so a few RPCs are enough.
//!
//! The search finds the exact entry if both replicas still have its per-entry digest. Otherwise the result is a range
//! between two checkpoints.

use std::time::Duration;

use replicator_machine::{Command, Entry};
use replicator_replication::{Member, transport::DigestAt};
use replicator_storage::Log as _;
use replicator_types::{Digest, LogIndex, codec};
use sha2::{Digest as _, Sha256};

use super::{Comparison, PERIOD};
use crate::quarantine::{Divergence, DivergentRequest};

/// Maximum number of RPCs in one search. Each RPC shrinks the range by a factor of about 24.
const RPCS_MAX: usize = 16;
/// Number of failed RPCs that one search retries. The search isn't repeated later, because the digests are soon
/// evicted.
const FAILURES_MAX: u32 = 3;
/// Base timeout of one RPC of the search.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum length of [`DivergentRequest::preview`].
const PREVIEW_CHARS: usize = 64;

/// Returns the value to compare: the running digest if `answers` is true, and otherwise the state hash, if any.
pub(super) fn value(at: DigestAt, answers: bool) -> Option<Digest> {
    if answers { Some(at.digest) } else { at.state }
}

impl Comparison {
    /// Narrows the range `found.equal..found.index`, in which the divergence began, by comparing digests with `other`,
    /// a replica on the other side. Fills in `found.request` if the exact entry is found.
    pub(super) async fn narrow(&self, other: &Member, found: &mut Divergence) {
        let Ok(channel) = self.addresses.member(other) else { return };
        let digests = &self.applier.quarantine.digests;
        let mut failures = 0;
        for _ in 0..RPCS_MAX {
            let picked = digests.between(found.equal, found.index, !found.answers);
            if picked.is_empty() {
                break;
            }
            let asked = channel.digests(self.running.envelope.history(), &picked, &[], RPC_TIMEOUT).await;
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
            // Ignore matches after the first difference, because state hashes can converge again.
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
