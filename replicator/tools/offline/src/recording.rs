//! Records a range of a history for a native test of the module's crate: the initial state, and the calls into the
//! module.
//!
//! The SDK reads the recording (`statemachine/sdk/src/testing/recorded.rs`, which defines its format).

use std::fmt::Write as _;

use base16ct::lower::encode_string as hex;
use bytes::Bytes;
use replicator_machine::{AppliedEntry, Machine, Outcome, RecordedCall, RequestResult};
use replicator_types::{LogIndex, Position, User};

use crate::{OfflineError, Progress, Replay, history::first_entry};

/// Size of a header without a user (`docs/reference/guest-abi.md`).
const HEADER_BYTES: usize = 64;
/// Names of the call kinds, indexed by the call header's `kind` field.
const CALLS: [&str; 7] = ["request", "tick", "connect", "disconnect", "timer", "timer-failed", "answer"];

/// A module's snapshot at a log position, and the calls into the module after that position.
pub struct Recording {
    /// Log position at which the snapshot was taken.
    pub from: Position,
    schema: String,
    configuration: Bytes,
    state: Vec<u8>,
    calls: Vec<RecordedCall>,
}

impl Recording {
    /// Applies the entries up to `until`, and records them. A new module or configuration restarts the recording,
    /// because a test has only one of each.
    ///
    /// # Errors
    /// As [`Replay`]. [`OfflineError::ModuleRefused`] if the module can't write its state.
    pub fn run(replay: &mut Replay<'_>, until: LogIndex, progress: Progress<'_>) -> Result<Self, OfflineError> {
        if replay.machine().genesis().is_none() {
            let (genesis, _) = first_entry(replay.history(), replay.next(), until)?.ok_or(OfflineError::Empty)?;
            replay.run_to(genesis.index, progress)?;
        }
        let mut recording = Self::begin(replay.machine())?;
        replay.run::<OfflineError>(until, progress, |machine, _, applied| {
            match applied {
                Some((_, AppliedEntry { outcome: Outcome::Activated { .. } | Outcome::AppConfigSet, .. })) => {
                    recording = Self::begin(machine)?;
                }
                _ => recording.calls.extend(machine.take_calls()),
            }
            Ok(())
        })?;
        Ok(recording)
    }

    fn begin(machine: &mut Machine) -> Result<Self, OfflineError> {
        let from = machine.applied().unwrap_or_default();
        let state = machine.logical_state().map_err(OfflineError::at(from))?;
        machine.record_calls();
        let description = machine.stats().module_description;
        let schema =
            description.split(' ').find_map(|word| word.strip_prefix("schema=")).unwrap_or_default().to_owned();
        let configuration = machine.genesis().map(|genesis| genesis.app_config.clone()).unwrap_or_default();
        Ok(Self { from, schema, configuration, state, calls: Vec::new() })
    }

    /// Returns the result of the last call, if that is a request of the entry `at`.
    #[must_use]
    pub fn result_at(&self, at: LogIndex) -> Option<&RequestResult> {
        let RecordedCall { input, result } = self.calls.last()?;
        (input[4..8] == [0; 4] && input[8..16] == at.0.to_le_bytes()).then_some(result)
    }

    /// Drops all requests that the module rejected, by a trap or an error reply, except for the last call. Only valid
    /// for TypeScript services: other modules may change state and still reply with an error.
    pub fn drop_refusals(&mut self) {
        let last = self.calls.pop();
        self.calls.retain(|call| !(call.input[4..8] == [0; 4] && crate::answer::is_refusal(&call.result)));
        self.calls.extend(last);
    }

    /// Returns the number of recorded calls.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.calls.len()
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Serialises the recording. The last line is the call under test: `query` against the current state of `machine`
    /// if given, or else the last recorded call. Other calls are omitted if they were rolled back.
    #[must_use]
    pub fn to_text(&self, machine: &Machine, query: Option<(Option<&User>, &[u8])>) -> String {
        let mut text = format!("state\t{}\t{}\t{HEX}{}\n", self.schema, field(&self.configuration), hex(&self.state));
        for (number, RecordedCall { input, result }) in (1..).zip(&self.calls) {
            let is_tested = query.is_none() && number == self.calls.len();
            if matches!(result, RequestResult::Reply(_)) || is_tested {
                let (mut header, after) = (input[..HEADER_BYTES].to_vec(), &input[HEADER_BYTES..]);
                let size = u32::from_le_bytes(input[..4].try_into().expect("four bytes")) as usize;
                let (user, request) = after.split_at(size - HEADER_BYTES);
                header[..4].copy_from_slice(&(HEADER_BYTES as u32).to_le_bytes());
                let name = CALLS.get(usize::from(input[4])).copied().unwrap_or("call");
                let _ = writeln!(text, "{name}\t{}\t{}\t{}", field(user_name(user)), field(request), hex(&header));
            }
        }
        if let Some((user, request)) = query {
            let mut header = [0; HEADER_BYTES];
            header[..4].copy_from_slice(&(HEADER_BYTES as u32).to_le_bytes());
            header[8..16].copy_from_slice(&machine.applied().unwrap_or_default().index.0.to_le_bytes());
            header[32..40].copy_from_slice(&machine.time().map_or(0, |time| time.now_us).to_le_bytes());
            let user = user.map(User::as_str).unwrap_or_default();
            let _ = writeln!(text, "query\t{}\t{}\t{}", field(user.as_bytes()), field(request), hex(&header));
        }
        text
    }
}

/// Reads the name in the user field of a header. Empty if there is no user.
fn user_name(field: &[u8]) -> &[u8] {
    let name = field.split_first_chunk().and_then(|(len, rest)| rest.get(..u32::from_le_bytes(*len) as usize));
    name.unwrap_or_default()
}

/// Prefix of a hex-encoded field.
const HEX: &str = "hex:";

fn field(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains(char::is_control) && !text.starts_with(HEX) => text.to_owned(),
        _ => format!("{HEX}{}", hex(bytes)),
    }
}
