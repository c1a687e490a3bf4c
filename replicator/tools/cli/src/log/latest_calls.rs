//! Finds the latest calls in a log that match a filter. A replay costs as much as the entries that it covers, so it
//! starts late, and is repeated from an earlier start only if its result may be incomplete.

use std::collections::VecDeque;

use replicator_offline::{CallFilter, History, LoggedCall, OfflineError, is_named, list_calls};
use replicator_types::LogIndex;

use crate::{
    Failure,
    module::online::{Reach, Replica},
    output,
    replay::{
        self,
        source::{Source, on_machine_thread},
    },
};

pub(super) enum LogSource {
    File(Source),
    Node(Box<Replica>),
}

#[derive(Default)]
pub(super) struct Listing {
    pub(super) calls: VecDeque<LoggedCall>,
    /// The number of matching calls that the limit has cut off. Calls before the replay's start aren't counted.
    pub(super) left_out: usize,
    /// The number of calls that may or may not be from the filter's user.
    pub(super) unknown_callers: usize,
    /// The log time of the image at which the replay has begun, if the listing may lack calls from before that image.
    /// None if the replay covers the filter's whole time range, or if the limit has cut the listing.
    pub(super) log_begins_us: Option<i64>,
}

/// Returns the latest `limit` calls that match `filter`. `to_end` includes entries that may be uncommitted.
pub(super) async fn list_latest(
    source: &LogSource,
    filter: &CallFilter,
    to_end: bool,
    limit: usize,
) -> Result<Listing, Failure> {
    let has_later_image = match source {
        LogSource::File(file) => newest_image(file.history()) > file.history().earliest_start(),
        LogSource::Node(replica) => replica.status.snapshot_log_index > 0,
    };
    let reaches = [
        (has_later_image && filter.until_us.is_none()).then_some(Reach::NewestImage),
        // Start 1 µs earlier, so that calls at exactly this time are included.
        filter.since_us.map(|since_us| Reach::Time(since_us.saturating_sub(1))),
        Some(Reach::Farthest),
    ];
    for reach in reaches.into_iter().flatten() {
        let history = match source {
            LogSource::File(file) => file.history(),
            LogSource::Node(replica) => &replica.download(reach).await?,
        };
        let last = replay::last_entry_to_apply(history, None, to_end)?;
        let listing = on_machine_thread(|| Ok(list_from(history, reach, last, filter, limit)?))?;
        if let Some(listing) = listing.filter(|it| reach != Reach::NewestImage || it.log_begins_us.is_none()) {
            return Ok(listing);
        }
    }
    unreachable!("the replay from the log's start always gives a listing")
}

fn newest_image(history: &dyn History) -> Option<LogIndex> {
    history.images().last().map(|image| image.index)
}

/// Why a replay has ended early.
#[derive(Debug, thiserror::Error)]
enum Stop {
    #[error("an earlier start may show a caller's login")]
    UnknownCaller,
    #[error(transparent)]
    Failed(#[from] OfflineError),
}

/// Replays from `reach` up to `last`. Returns None if an earlier start may identify a caller.
fn list_from(
    history: &dyn History,
    reach: Reach,
    last: LogIndex,
    filter: &CallFilter,
    limit: usize,
) -> Result<Option<Listing>, OfflineError> {
    let (is_farthest, since_us) = (reach == Reach::Farthest, filter.since_us);
    let after = newest_image(history).filter(|_| reach == Reach::NewestImage);
    // With `since_us`, the replay would skip the logins before that time.
    let filter = CallFilter { after, since_us: since_us.filter(|_| !is_farthest), ..filter.clone() };
    let (mut listing, start) = (Listing::default(), after.or_else(|| history.earliest_start()));
    let has_wanted_login = |call: &LoggedCall| {
        filter.user.as_ref().is_none_or(|wanted| call.user.as_ref().is_some_and(|user| is_named(user.as_str(), wanted)))
    };
    let bar = output::bar("replaying", last.0 + 1, output::ENTRIES);
    let replayed = list_calls(history, last, &filter, &mut |at| bar.set_position(at.0), &mut |machine, call| {
        match call {
            None if machine.applied().map(|at| at.index) == start => {
                listing.log_begins_us =
                    machine.time().map(|time| time.now_us).filter(|now_us| since_us <= Some(*now_us));
            }
            None => {}
            Some(call) if call.request.is_empty() || Some(call.time_us) < since_us => {}
            Some(call) if call.is_caller_unknown && !is_farthest => return Err(Stop::UnknownCaller),
            Some(call) if call.is_caller_unknown && !has_wanted_login(&call) => listing.unknown_callers += 1,
            Some(call) => listing.calls.push_back(call),
        }
        if listing.calls.len() > limit {
            listing.calls.pop_front();
            listing.left_out += 1;
            listing.log_begins_us = None;
        }
        Ok(())
    });
    match replayed {
        Ok(()) => Ok(Some(listing)),
        Err(Stop::UnknownCaller) => Ok(None),
        Err(Stop::Failed(error)) => Err(error),
    }
}
