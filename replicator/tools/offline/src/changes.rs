//! Diffs the replicated state between two log indexes.

use std::ops::RangeInclusive;

use replicator_machine::{SURVEY_PAGE_BYTES, StateHashes};
use replicator_types::{LogIndex, SessionId};

use crate::{History, ModuleState, OfflineError, Progress, Replay, StateDifferences, Tally};

/// Maximum number of changed page ranges to list. Further pages are only counted.
const RUNS_MAX: usize = 16;

/// The differences in the replicated state between two log indexes.
#[derive(Debug)]
pub struct Changes {
    pub before: StateHashes,
    pub after: StateHashes,
    /// Statistics of the entries between the two indexes.
    pub tally: Tally,
    pub memory: PagesChanged,
    pub sessions: SessionsChanged,
    /// Changes in the module's state. None if it isn't [readable](ModuleState::readable).
    pub state: Option<StateDifferences>,
    /// Problems that didn't stop the replay, such as corrupt images.
    pub notes: Vec<String>,
}

/// Changed pages of the module's memory.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PagesChanged {
    /// Number of pages ([`SURVEY_PAGE_BYTES`] each) that exist at both indexes and differ.
    pub differing: u64,
    /// By how many pages the memory has grown.
    pub grown: u64,
    /// The first runs of differing pages, as byte ranges of the memory.
    pub runs: Vec<RangeInclusive<u64>>,
}

/// Changes in the session table.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SessionsChanged {
    /// Sessions that exist only at the later index.
    pub opened: Vec<SessionId>,
    /// Sessions that exist only at the earlier index.
    pub closed: Vec<SessionId>,
    /// Sessions that exist at both indexes, with different content.
    pub used: Vec<SessionId>,
    /// How many sessions are unchanged.
    pub untouched: u64,
}

/// Replays the history up to `from` and then up to `to`, and compares the states.
///
/// # Errors
/// As [`Replay`].
pub fn changes(
    history: &dyn History,
    from: LogIndex,
    to: LogIndex,
    progress: Progress<'_>,
) -> Result<Changes, OfflineError> {
    let mut replay = Replay::begin(history, from, history.modules())?;
    replay.run_to(from, progress)?;
    let (before, earlier) = (replay.machine().hash_state_pages(), replay.tally().clone());
    let state_before = module_state(&mut replay)?;
    replay.run_to(to, progress)?;
    let after = replay.machine().hash_state_pages();
    let states = state_before.zip(module_state(&mut replay)?);
    let (tally, notes) = (replay.tally().since(&earlier), replay.notes().to_vec());
    drop(replay);
    let state = states.map(|(before, after)| StateDifferences::between(&before, &after)).transpose()?.flatten();
    let (memory, sessions) = (pages(&before, &after), sessions(&before, &after));
    Ok(Changes { tally, memory, sessions, state, before, after, notes })
}

/// Returns the module's state. None before the genesis entry, or if the module fails to serialise it.
fn module_state(replay: &mut Replay<'_>) -> Result<Option<ModuleState>, OfflineError> {
    match replay.module_state(&mut |_| {}) {
        Err(OfflineError::Empty | OfflineError::ModuleRefused(_)) => Ok(None),
        state => state.map(Some),
    }
}

fn pages(before: &StateHashes, after: &StateHashes) -> PagesChanged {
    // After a module swap, the memory may be smaller.
    let grown = after.pages.len().saturating_sub(before.pages.len()) as u64;
    let pairs = (0..).zip(before.pages.iter().zip(&after.pages));
    let differing: Vec<u64> = pairs.filter(|(_, (before, after))| before != after).map(|(page, _)| page).collect();
    let bytes = SURVEY_PAGE_BYTES as u64;
    let runs = differing.chunk_by(|page, next| page + 1 == *next).take(RUNS_MAX);
    let runs = runs.map(|run| run[0] * bytes..=(run[0] + run.len() as u64) * bytes - 1).collect();
    PagesChanged { differing: differing.len() as u64, grown, runs }
}

fn sessions(before: &StateHashes, after: &StateHashes) -> SessionsChanged {
    let mut changed = SessionsChanged::default();
    for (id, hash) in &after.sessions {
        match before.sessions.get(id) {
            None => changed.opened.push(*id),
            Some(earlier) if earlier != hash => changed.used.push(*id),
            Some(_) => changed.untouched += 1,
        }
    }
    changed.closed = before.sessions.keys().filter(|id| !after.sessions.contains_key(*id)).copied().collect();
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_pages_form_one_run() {
        let survey = |pages: &[u64]| StateHashes { pages: pages.to_vec(), ..StateHashes::default() };
        let found = pages(&survey(&[1, 2, 3, 4, 5]), &survey(&[1, 9, 9, 4, 9, 7, 7]));
        assert_eq!((found.differing, found.grown), (3, 2));
        assert_eq!(found.runs, [4_096..=12_287, 16_384..=20_479]);
        assert_eq!(pages(&survey(&[1]), &survey(&[1])), PagesChanged::default());
    }
}
