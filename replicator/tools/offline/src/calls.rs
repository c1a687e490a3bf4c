//! Lists the calls in a log: users' requests, the service's timers and its fetches, with their results.

use std::cell::RefCell;

use bytes::Bytes;
use replicator_machine::{Command, Entry, Machine, Outcome, RecordedCall, RequestRefusal, RequestResult, Trap};
use replicator_types::{LogIndex, Position, User};

use crate::{
    FuelUse, History, OfflineError, PointInTime, Progress, Replay, ServiceCall, ShownCall,
    accounts::{Accounts, may_log_in},
    client_response,
    shown::{CallPresenter, fetch_as_call},
};

/// The kinds of calls that run a timer, and that tell the module of a failed one (`docs/reference/guest-abi.md`).
const TIMER: [u8; 4] = 4_u32.to_le_bytes();
const TIMER_FAILED: [u8; 4] = 5_u32.to_le_bytes();

/// What has caused a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallKind {
    Request,
    Timer,
    /// The answer of a fetch.
    Fetch,
}

/// A user's request, a timer, or a fetch with its answer.
#[derive(Debug, Clone)]
pub struct LoggedCall {
    pub position: Position,
    /// Log time of the call, in microseconds since 1970.
    pub time_us: i64,
    /// The user whom the node has identified. None for anonymous callers, timers and fetches.
    pub user: Option<User>,
    /// The module's own account to which the caller had logged in, such as `account:ann`.
    pub account: Option<String>,
    pub kind: CallKind,
    /// The request. For a timer or a fetch, a description in the form of a service's request.
    pub request: Bytes,
    /// The module's answer, or the reason why the node has refused the request.
    pub result: Result<RequestResult, RequestRefusal>,
    /// Contents of the events that the request has sent. Empty for timers and fetches.
    pub events: Vec<Bytes>,
    /// The call as JSON, if the module is no service and can show its bytes.
    pub shown: Option<ShownCall>,
    /// For a timer, the fuel of all calls of its entry. None for fetches, and if the module wasn't called.
    pub fuel: Option<FuelUse>,
}

impl LoggedCall {
    /// Returns the caller's name, as the module knows it. None for anonymous callers, timers and fetches.
    #[must_use]
    pub fn caller(&self) -> Option<&str> {
        self.account.as_deref().or_else(|| self.user.as_ref().map(User::as_str))
    }

    /// Returns the request as the module shows it, or else as it was sent.
    #[must_use]
    pub fn shown_request(&self) -> &[u8] {
        self.shown.as_ref().map_or(&self.request, |shown| &shown.request)
    }

    /// Returns the result, with the answer as the module shows it if it does.
    ///
    /// # Errors
    /// If the node has refused the request.
    pub fn shown_result(&self) -> Result<RequestResult, RequestRefusal> {
        let answer = self.shown.as_ref().and_then(|shown| shown.answer.clone());
        answer.map_or_else(|| self.result.clone(), |answer| Ok(RequestResult::Reply(answer)))
    }

    /// Whether the request had no effect, because it was refused or because the module has trapped.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        let Ok(result) = &self.shown_result() else { return true };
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
            ServiceCall::read(call.shown_request()).is_some_and(|call| call.method == wanted.replace('-', "_"))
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
    let (accounts, modules) = (RefCell::new(Accounts::default()), history.modules());
    let mut presenter = CallPresenter::default();
    let mut is_recording = replay.machine().genesis().is_some();
    if is_recording {
        each(replay.machine(), None)?;
        replay.machine().record_calls();
    }
    let mut select =
        |machine: &mut Machine, call| if filter.selects(&call) { each(machine, Some(call)) } else { Ok(()) };
    let look_before = |machine: &mut Machine, entry: &Entry| {
        let mut before = BeforeEntry { fuel: machine.fuel(), ..BeforeEntry::default() };
        match &entry.command {
            Command::UserRequest { user, .. } => before.account = accounts.borrow_mut().find(machine, user)?,
            Command::AnswerFetch { fetch, .. } => {
                before.fetch = machine.pending_fetches().get(fetch).map(|fetch| fetch.request.clone());
            }
            _ => {}
        }
        Ok(before)
    };
    replay.run_around::<_, E>(last, progress, look_before, |machine, position, applied, before| {
        let Some(((entry, applied), before)) = applied.zip(before) else { return Ok(()) };
        if !is_recording && machine.genesis().is_some() {
            machine.record_calls();
            is_recording = true;
        }
        let time_us = machine.time().map_or(entry.time_us, |time| time.now_us);
        let call = |kind, request, result| {
            let (user, account, events, shown, fuel) = (None, None, Vec::new(), None, None);
            LoggedCall { position, time_us, user, account, kind, request, result, events, shown, fuel }
        };
        let recorded = machine.take_calls();
        let (user, session, request) = match &entry.command {
            Command::Request { session, request, .. } => (None, session, request),
            Command::UserRequest { user, session, request, .. } => (Some(user), session, request),
            command => {
                match (command, &applied.outcome, before.fetch) {
                    (_, Outcome::Activated { .. }, _) => (_, presenter.module) = (accounts.take(), None),
                    (Command::CloseSession { session }, ..) => drop(presenter.callers.remove(session)),
                    (Command::AnswerFetch { answer, .. }, _, Some(request)) => {
                        let (request, result) = fetch_as_call(&request, answer);
                        select(machine, call(CallKind::Fetch, request, Ok(result)))?;
                    }
                    _ => {}
                }
                let fuel = Some(FuelUse::of(machine.fuel().wrapping_sub(before.fuel), machine));
                return timers(recorded).into_iter().try_for_each(|(request, result)| {
                    select(machine, LoggedCall { fuel, ..call(CallKind::Timer, request, Ok(result)) })
                });
            }
        };
        let result = match &applied.outcome {
            // This is a repetition of an earlier request.
            Outcome::Executed { position: executed, .. } if *executed != position => return Ok(()),
            Outcome::Executed { result, .. } => Ok(result.clone()),
            Outcome::Refused(refusal) => Err(refusal.clone()),
            _ => return Ok(()),
        };
        let fuel = result.is_ok().then(|| FuelUse::of(machine.last_call_fuel(), machine));
        // A login belongs to the account that it leads to, and any other request to the one that the service has seen.
        let logged_in = user.filter(|_| !accounts.borrow().are_missing && may_log_in(request));
        let account = logged_in.map(|user| accounts.borrow_mut().find(machine, user)).transpose()?.flatten();
        let mut call = LoggedCall {
            user: user.cloned(),
            account: account.or(before.account),
            events: applied.pushes.iter().map(|push| push.payload.clone()).collect(),
            fuel,
            ..call(CallKind::Request, request.clone(), result)
        };
        presenter.show(&mut call, *session, machine, &*modules)?;
        select(machine, call)
    })
}

/// What is known only before an entry is applied.
#[derive(Default)]
struct BeforeEntry {
    /// The account of the user who has sent the request.
    account: Option<String>,
    /// The request of the fetch that the entry answers.
    fetch: Option<Bytes>,
    /// The machine's total fuel.
    fuel: u64,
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
        Some(PointInTime::TooEarly { .. }) => LogIndex(0),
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
