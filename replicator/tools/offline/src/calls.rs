//! Lists the calls in a log: users' requests, the service's timers and its fetches (outgoing HTTP requests), with their
//! results.

use std::cell::RefCell;

use bytes::Bytes;
use replicator_machine::{Command, Entry, Machine, Outcome, RecordedCall, RequestRefusal, RequestResult, Trap};
use replicator_types::{LogIndex, Position, User};
use statemachine_wire::http::USER_PREFIX;

use crate::{
    FuelUse, History, OfflineError, PointInTime, Progress, Replay, ServiceCall, ShownCall,
    accounts::{Accounts, may_log_in},
    client_response,
    shown::{CallPresenter, fetch_as_call},
};

/// Values of the call header's `kind` field for the module's `timer` and `timer_failed` methods
/// (`docs/reference/guest-abi.md`).
const TIMER: [u8; 4] = 4_u32.to_le_bytes();
const TIMER_FAILED: [u8; 4] = 5_u32.to_le_bytes();

/// The trigger of a call into the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallKind {
    Request,
    Timer,
    /// The response to an outgoing HTTP request.
    Fetch,
}

/// A call into the module (client request, timer or fetch) and its result, as reconstructed from the log.
#[derive(Debug, Clone)]
pub struct LoggedCall {
    pub position: Position,
    /// Log time of the call, in microseconds since 1970.
    pub time_us: i64,
    /// The user that the node has authenticated. None for anonymous callers, timers and fetches.
    pub user: Option<User>,
    /// The module's own account to which the caller had logged in, such as `account:ann`.
    pub account: Option<String>,
    /// True if the module names callers only at their logins, and the call's session is older than the replay.
    pub is_caller_unknown: bool,
    pub kind: CallKind,
    /// The request. For a timer or a fetch, a description in the form of a service's request.
    pub request: Bytes,
    /// The module's result, or the reason why the node rejected the request without calling the module.
    pub result: Result<RequestResult, RequestRefusal>,
    /// Payloads of the events that the request has pushed. Empty for timers and fetches.
    pub events: Vec<Bytes>,
    /// The call rendered as JSON by the module's `show` hook. `None` if the module doesn't render it, as for services,
    /// which need no hook.
    pub shown: Option<ShownCall>,
    /// Fuel consumed. For a timer, the total of its log entry. `None` for fetches, and if the module wasn't called.
    pub fuel: Option<FuelUse>,
}

impl LoggedCall {
    /// Returns the caller's name, as the module knows it. None for anonymous callers, timers and fetches.
    #[must_use]
    pub fn caller(&self) -> Option<&str> {
        self.account.as_deref().or_else(|| self.user.as_ref().map(User::as_str))
    }

    /// Returns the module's JSON rendering of the request if available, or else the raw request.
    #[must_use]
    pub fn shown_request(&self) -> &[u8] {
        self.shown.as_ref().map_or(&self.request, |shown| &shown.request)
    }

    /// Returns the result, with the reply replaced by the module's JSON rendering if available.
    ///
    /// # Errors
    /// If the node rejected the request.
    pub fn shown_result(&self) -> Result<RequestResult, RequestRefusal> {
        let answer = self.shown.as_ref().and_then(|shown| shown.answer.clone());
        answer.map_or_else(|| self.result.clone(), |answer| Ok(RequestResult::Reply(answer)))
    }

    /// Whether the request had no effect, because the node or the module rejected it, or the module trapped.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        let Ok(result) = &self.shown_result() else { return true };
        let is_error = |answer: &[u8]| answer.starts_with(b"{\"error\"") || answer.starts_with(b"{\"invalid\"");
        matches!(result, RequestResult::Trap(_)) || client_response(result).is_ok_and(is_error)
    }
}

/// Filter for [`list_calls`]. The default matches all calls.
#[derive(Debug, Clone, Default)]
pub struct CallFilter {
    /// The caller's full or short name: `ann` matches `account:ann` and `certificate:shop#ann`. A call whose
    /// [caller is unknown](LoggedCall::is_caller_unknown) matches each name.
    pub user: Option<String>,
    pub method: Option<String>,
    /// Selects only calls after this entry.
    pub after: Option<LogIndex>,
    /// Inclusive bounds on the call's timestamp, in microseconds since 1970.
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
                .any(|name| is_named(name, wanted))
        };
        let is_method = |wanted: &String| {
            ServiceCall::read(call.shown_request()).is_some_and(|call| call.method == wanted.replace('-', "_"))
        };
        self.since_us.is_none_or(|since_us| call.time_us >= since_us)
            && self.until_us.is_none_or(|until_us| call.time_us <= until_us)
            && (!self.only_failed || call.has_failed())
            && (call.is_caller_unknown || self.user.as_ref().is_none_or(is_user))
            && self.method.as_ref().is_none_or(is_method)
    }
}

/// True if `wanted` is the full name or the short name of `user`, such as `ann` for `certificate:shop#ann`.
#[must_use]
pub fn is_named(user: &str, wanted: &str) -> bool {
    user == wanted || subject(user).eq_ignore_ascii_case(wanted)
}

/// Returns a user's short name: `ann` for `certificate:shop#ann`, and for `account:ann#2` (the second account with that
/// name).
fn subject(user: &str) -> &str {
    let (source, name) = user.split_once(':').unwrap_or(("", user));
    match name.split_once('#') {
        Some((account, _)) if source == "account" => account,
        Some((_, subject)) => subject,
        None => name,
    }
}

/// Callback of [`list_calls`].
type EachCall<'a, E> = &'a mut dyn FnMut(&mut Machine, Option<LoggedCall>) -> Result<(), E>;

/// Replays `history` up to `last`, and passes each matching call to `each`, in log order, with the state machine after
/// the call's entry. If the replay starts after the genesis entry, `each` is first called once with `None`.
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
            Command::UserRequest { user, .. } => {
                if let Some(user) = caller_of(user) {
                    before.account = accounts.borrow_mut().find(machine, &user)?;
                }
            }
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
            let (user, account, is_caller_unknown, events, shown, fuel) = (None, None, false, Vec::new(), None, None);
            LoggedCall {
                position,
                time_us,
                user,
                account,
                is_caller_unknown,
                kind,
                request,
                result,
                events,
                shown,
                fuel,
            }
        };
        let recorded = machine.take_calls();
        let (user, session, request) = match &entry.command {
            Command::Request { session, request, .. } => (None, session, request),
            Command::UserRequest { user, session, request, .. } => (Some(user), session, request),
            command => {
                match (command, &applied.outcome, before.fetch) {
                    (_, Outcome::Activated { .. }, _) => (_, presenter.module) = (accounts.take(), None),
                    (_, Outcome::SessionOpened { session, .. }, _) => drop(presenter.callers.insert(*session, None)),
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
            // A deduplicated retry of an earlier request.
            Outcome::Executed { position: executed, .. } if *executed != position => return Ok(()),
            Outcome::Executed { result, .. } => Ok(result.clone()),
            Outcome::Refused(refusal) => Err(refusal.clone()),
            _ => return Ok(()),
        };
        let fuel = result.is_ok().then(|| FuelUse::of(machine.last_call_fuel(), machine));
        // Attribute a login request to the account after the entry, and any other request to the account before the
        // entry.
        let logged_in = user.filter(|_| !accounts.borrow().are_missing && may_log_in(request));
        let account = logged_in.map(|user| accounts.borrow_mut().find(machine, user)).transpose()?.flatten();
        let mut call = LoggedCall {
            user: user.and_then(caller_of),
            account: account.or(before.account),
            events: applied.pushes.iter().map(|push| push.payload.clone()).collect(),
            fuel,
            ..call(CallKind::Request, request.clone(), result)
        };
        presenter.show(&mut call, *session, machine, &*modules)?;
        select(machine, call)
    })
}

/// Returns the caller behind a log entry's user. A node calls routes as `route:USER`, or as `route:` for nobody.
fn caller_of(user: &User) -> Option<User> {
    let name = user.as_str().strip_prefix(USER_PREFIX).unwrap_or(user.as_str());
    name.to_owned().try_into().ok().filter(|_| !name.is_empty())
}

/// Values that must be captured before an entry is applied.
#[derive(Default)]
struct BeforeEntry {
    /// The account of the user who has sent the request.
    account: Option<String>,
    /// If the entry is an HTTP response, the request that it belongs to.
    fetch: Option<Bytes>,
    /// Total fuel that the state machine has consumed so far.
    fuel: u64,
}

/// Replays up to just before the first call that `filter` can match. Returns the replay, and `last` capped by
/// `filter.until_us`.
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

/// Extracts the timer runs from an entry's `calls`, as `(description, result)`. A successful timer has an empty reply.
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
