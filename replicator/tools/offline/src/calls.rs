//! Lists the calls in a log: users' requests and the service's timers, with their results.

use std::cell::RefCell;

use bytes::Bytes;
use replicator_machine::{Command, Entry, Machine, Outcome, RecordedCall, RequestRefusal, RequestResult, Trap};
use replicator_types::{LogIndex, Position, User};

use crate::{
    History, OfflineError, PointInTime, Progress, Replay, ServiceCall,
    accounts::{Accounts, may_log_in},
    client_response,
};

/// The kinds of calls that run a timer, and that tell the module of a failed one (`docs/reference/guest-abi.md`).
const TIMER: [u8; 4] = 4_u32.to_le_bytes();
const TIMER_FAILED: [u8; 4] = 5_u32.to_le_bytes();

/// A user's request, or a timer.
#[derive(Debug, Clone)]
pub struct LoggedCall {
    pub position: Position,
    /// Log time of the call, in microseconds since 1970.
    pub time_us: i64,
    /// The user whom the node has identified. None for anonymous callers and timers.
    pub user: Option<User>,
    /// The account of the service to which the user had logged in, such as `account:ann`.
    pub account: Option<String>,
    pub is_timer: bool,
    /// The request. For a timer, a description in the same form.
    pub request: Bytes,
    /// The module's answer, or the reason why the node has refused the request.
    pub result: Result<RequestResult, RequestRefusal>,
    /// Contents of the events that the request has sent. Empty for timers.
    pub events: Vec<Bytes>,
}

impl LoggedCall {
    /// Returns the caller's name, as the service knows it. None for anonymous callers and timers.
    #[must_use]
    pub fn caller(&self) -> Option<&str> {
        self.account.as_deref().or_else(|| self.user.as_ref().map(User::as_str))
    }

    /// Whether the request had no effect, because it was refused or because the module has trapped.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        let Ok(result) = &self.result else { return true };
        let is_error = |answer: &[u8]| answer.starts_with(b"{\"error\"") || answer.starts_with(b"{\"invalid\"");
        matches!(result, RequestResult::Trap(_)) || client_response(result).is_ok_and(is_error)
    }
}

/// Selects calls. The default selects all.
#[derive(Debug, Clone, Default)]
pub struct CallFilter {
    /// The caller's name, or its last part: `ann` stands for `account:ann` and `certificate:shop#ann`.
    pub user: Option<String>,
    pub method: Option<String>,
    /// Selects only calls after this entry.
    pub after: Option<LogIndex>,
    /// First and last log time, in microseconds since 1970.
    pub since_us: Option<i64>,
    pub until_us: Option<i64>,
    /// Whether to select only calls that [have failed](LoggedCall::has_failed).
    pub only_failed: bool,
}

impl CallFilter {
    fn selects(&self, call: &LoggedCall) -> bool {
        let is_user = |wanted: &String| {
            [call.account.as_deref(), call.user.as_ref().map(User::as_str)]
                .into_iter()
                .flatten()
                .any(|name| name == wanted || subject(name).eq_ignore_ascii_case(wanted))
        };
        let is_method = |wanted: &String| {
            ServiceCall::read(&call.request).is_some_and(|call| call.method == wanted.replace('-', "_"))
        };
        self.since_us.is_none_or(|since_us| call.time_us >= since_us)
            && self.until_us.is_none_or(|until_us| call.time_us <= until_us)
            && (!self.only_failed || call.has_failed())
            && self.user.as_ref().is_none_or(is_user)
            && self.method.as_ref().is_none_or(is_method)
    }
}

/// Returns the part of a user's name that people know: `ann` for `certificate:shop#ann`, and for `account:ann#2`, who is
/// the second user with this account name.
fn subject(user: &str) -> &str {
    let (source, name) = user.split_once(':').unwrap_or(("", user));
    match name.split_once('#') {
        Some((account, _)) if source == "account" => account,
        Some((_, subject)) => subject,
        None => name,
    }
}

/// A function that gets the calls of a log.
type EachCall<'a, E> = &'a mut dyn FnMut(&mut Machine, Option<LoggedCall>) -> Result<(), E>;

/// Replays the history up to `last`, and passes the selected calls to `each`, in log order, with the machine after the
/// call's entry. Before them, `each` gets the machine once without a call, unless the log begins with the cluster.
///
/// # Errors
/// As [`Replay`], and if `each` returns an error.
pub fn list_calls<E: From<OfflineError>>(
    history: &dyn History,
    last: LogIndex,
    filter: &CallFilter,
    progress: Progress<'_>,
    each: EachCall<'_, E>,
) -> Result<(), E> {
    let (mut replay, last) = replay_to_first_call(history, last, filter, progress)?;
    let accounts = RefCell::new(Accounts::default());
    let mut is_recording = replay.machine().genesis().is_some();
    if is_recording {
        each(replay.machine(), None)?;
        replay.machine().record_calls();
    }
    let mut select =
        |machine: &mut Machine, call| if filter.selects(&call) { each(machine, Some(call)) } else { Ok(()) };
    let find_account = |machine: &mut Machine, entry: &Entry| match &entry.command {
        Command::UserRequest { user, .. } => accounts.borrow_mut().find(machine, user),
        _ => Ok(None),
    };
    replay.run_around::<_, E>(last, progress, find_account, |machine, position, applied, account_before| {
        let Some((entry, applied)) = applied else { return Ok(()) };
        if !is_recording && machine.genesis().is_some() {
            machine.record_calls();
            is_recording = true;
        }
        if let Outcome::Activated { .. } = applied.outcome {
            accounts.take();
        }
        let time_us = machine.time().map_or(entry.time_us, |time| time.now_us);
        let (user, request) = match &entry.command {
            Command::Request { request, .. } => (None, request),
            Command::UserRequest { user, request, .. } => (Some(user), request),
            _ => {
                for (request, result) in timers(machine.take_calls()) {
                    let (user, account, result, events) = (None, None, Ok(result), Vec::new());
                    let call = LoggedCall { position, time_us, user, account, is_timer: true, request, result, events };
                    select(machine, call)?;
                }
                return Ok(());
            }
        };
        machine.take_calls();
        let result = match &applied.outcome {
            // This is a repetition of an earlier request.
            Outcome::Executed { position: executed, .. } if *executed != position => return Ok(()),
            Outcome::Executed { result, .. } => Ok(result.clone()),
            Outcome::Refused(refusal) => Err(refusal.clone()),
            _ => return Ok(()),
        };
        // A login belongs to the account that it leads to, and any other request to the one that the service has seen.
        let is_login = !accounts.borrow().are_missing && user.is_some() && may_log_in(request);
        let account_after = if is_login { find_account(machine, entry)? } else { None };
        let account = account_after.or(account_before.flatten());
        let (user, request) = (user.cloned(), request.clone());
        let events = applied.pushes.iter().map(|push| push.payload.clone()).collect();
        select(machine, LoggedCall { position, time_us, user, account, is_timer: false, request, result, events })
    })
}

/// Brings a machine to the last entry before the first call that the filter can select. Also returns the last entry to
/// apply.
fn replay_to_first_call<'h>(
    history: &'h dyn History,
    last: LogIndex,
    filter: &CallFilter,
    progress: Progress<'_>,
) -> Result<(Replay<'h>, LogIndex), OfflineError> {
    let last = match filter.until_us.map(|until_us| PointInTime::find(history, until_us)).transpose()? {
        Some(PointInTime::Within { last: earlier, .. }) => last.min(earlier),
        _ => last,
    };
    let since = filter.since_us.map(|since_us| PointInTime::find(history, since_us.saturating_sub(1))).transpose()?;
    let begin = match since {
        Some(PointInTime::Within { last, .. }) => filter.after.max(Some(last)),
        _ => filter.after,
    };
    let Some(begin) = begin.max(history.earliest_start()) else {
        return Ok((Replay::new(history, history.modules()), last));
    };
    let mut replay = Replay::begin(history, begin, history.modules())?;
    replay.run_to(begin, progress)?;
    Ok((replay, last))
}

/// Returns the timers among the calls of an entry, with their results. The result of a successful timer is empty.
fn timers(calls: Vec<RecordedCall>) -> Vec<(Bytes, RequestResult)> {
    let (mut timers, mut failure): (_, Option<Trap>) = (Vec::new(), None);
    for RecordedCall { input, result } in calls {
        let kind: Option<[u8; 4]> = input.get(4..8).and_then(|kind| kind.try_into().ok());
        match (kind, result) {
            (Some(TIMER), RequestResult::Reply(timer)) if !timer.is_empty() => {
                timers.push((timer, RequestResult::Reply(Bytes::new())));
            }
            (Some(TIMER), RequestResult::Trap(trap)) => failure = Some(trap),
            (Some(TIMER_FAILED), described) => {
                let timer = if let RequestResult::Reply(timer) = described { timer } else { Bytes::new() };
                timers.extend(failure.take().map(|trap| (timer, RequestResult::Trap(trap))));
            }
            _ => {}
        }
    }
    timers
}

#[cfg(test)]
mod tests {
    use replicator_machine::TrapKind;

    use super::*;

    #[test]
    fn users_are_found_by_the_name_that_people_know() {
        for user in ["ann", "account:ann", "account:ann#2", "certificate:shop#ann"] {
            assert_eq!(subject(user), "ann");
        }
    }

    #[test]
    fn failed_timers_are_described_by_the_next_call() {
        let call = |kind: u32, result| RecordedCall { input: [[0; 4], kind.to_le_bytes()].concat(), result };
        let reply = |text: &'static str| RequestResult::Reply(Bytes::from_static(text.as_bytes()));
        let trap = || RequestResult::Trap(Trap { kind: TrapKind::Unreachable, message: "oops".to_owned() });
        let calls = vec![
            call(3, reply("")),
            call(4, reply("one")),
            call(4, trap()),
            call(5, reply("two")),
            call(4, trap()),
            call(5, trap()),
            call(4, reply("")),
        ];
        let found = timers(calls);
        assert_eq!(found, [("one".into(), reply("")), ("two".into(), trap()), (Bytes::new(), trap())]);
    }
}
