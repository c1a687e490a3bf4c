//! Implements the SDK's `StateMachine` trait for a [`Service`].

use statemachine::{Context as Entry, Output, Piped, RecordReader, StateMachine, setup};

use crate::{
    Context, Interface, Saved, Service, Tables, User,
    context::{FrameworkState, One, invalid, json},
    http,
    requests::{self, Target},
    saved::StateWriter,
    timers::{OPERATOR, TimerId, TimerMethods, TimerRun},
};

/// Maximum bytes of a timer's encoded call that appear in outputs. If a long call exceeded the host's output limit, the
/// timer could be neither run nor postponed, and would block all other timers.
const DESCRIPTION_BYTES_MAX: usize = 10_000;

/// Wraps a service as a state machine, adding its timers, tables, and responses stored by idempotency key.
#[derive(Debug)]
pub struct Hosted<S> {
    state: S,
    framework: FrameworkState,
    tables: Tables,
    /// The snapshot records received so far during a restore.
    coming: Saved,
    /// The cluster's configuration, for the `#[configure]` method of a restored state. Empty without such a method.
    config: Vec<u8>,
}

impl<S> Hosted<S> {
    /// Returns the service's own state.
    #[must_use]
    pub fn state(&self) -> &S {
        #[cfg(all(feature = "sql", not(target_arch = "wasm32")))]
        self.tables.expose_accounts();
        &self.state
    }

    /// Runs `read` like a query at the time of the last request.
    #[cfg(all(feature = "sql", not(target_arch = "wasm32")))]
    pub(crate) fn with_tables<T>(&self, read: impl FnOnce() -> T) -> T {
        let _scope = self.tables.enter_query_at(self.framework.timers.last_call_us);
        read()
    }

    /// Runs the service's code for a log entry. If the service has tables, that is one transaction.
    #[inline(always)]
    fn in_transaction(&mut self, entry: &Entry, run: impl FnOnce(&mut Self)) {
        let scope = self.tables.enter(entry);
        run(self);
        self.tables.commit(scope, &mut self.framework.timers.last_call_us);
    }
}

/// These functions aren't generic, so that they are compiled once, and not again after each change of a service.
impl FrameworkState {
    fn write(&self, writer: &mut StateWriter<'_>) {
        writer.write(&self.timers);
        let unexpired = setup::erasure().map(|erasure| self.once.unexpired(erasure.time_us));
        writer.write(unexpired.as_ref().unwrap_or(&self.once));
    }

    fn restore(&mut self, saved: &mut Saved, methods: Option<TimerMethods>) -> Result<(), String> {
        (self.timers, self.once) = saved.next()?;
        self.timers.restored(methods);
        Ok(())
    }
}

/// Passes `config` to the `#[configure]` method of `state`, if it has one.
fn configure<S: Service>(mut state: S, config: &[u8]) -> Result<S, String> {
    S::CONFIGURE.map_or(Ok(()), |configure| configure(&mut state, config))?;
    Ok(state)
}

/// Declares that the current query hasn't read the log's time so far. Under WASI, a method can read the clock without
/// `Context`, so its use of the time can't be tracked.
fn track_time() {
    if cfg!(not(target_os = "wasi")) {
        statemachine::parts::track_time();
    }
}

/// Truncates a timer's encoded call to `DESCRIPTION_BYTES_MAX`.
fn describe(call: &str) -> &str {
    &call[..call.floor_char_boundary(DESCRIPTION_BYTES_MAX)]
}

impl<S: Service> Hosted<S> {
    /// Serialises the whole state except the SQL tables.
    fn write_fields(&self, write: &mut dyn FnMut(&[u8])) {
        // By this scope, `Accounts` knows whether the accounts are in tables.
        let _scope = self.tables.enter_query_at(self.framework.timers.last_call_us);
        let mut writer = StateWriter::begin(write);
        self.framework.write(&mut writer);
        writer.write(&self.state);
        writer.finish();
    }

    fn take_over(&mut self, schema: u32, mut saved: Saved) -> Result<(), String> {
        self.framework.restore(&mut saved, S::timer_methods())?;
        if let (true, Some(methods)) = (S::TIMERS, S::timer_methods()) {
            self.framework.timers.find_outdated(methods, S::convert_timer);
            self.framework.timers.follow_code(&S::schedules())?;
        }
        self.state = self.tables.take_over(schema, saved, |state| configure(state, &self.config))?;
        Ok(())
    }

    /// Runs a due timer, and returns its encoded call. If no method of this module version matches the call, the timer
    /// is postponed.
    fn run_timer(&mut self, timer: TimerId, entry: &Entry, output: &mut Output) -> Option<String> {
        let mut due = self.framework.timers.take(timer, entry.time_us)?;
        self.framework.timers.adopt(&due, entry);
        let converted = self.framework.timers.may_be_outdated(&due).then(|| S::convert_timer(&due.call)).flatten();
        let mut cx = Context::new(entry, output, Some(&mut self.framework));
        (cx.timer, cx.fetched, cx.run) = (due.number, due.answer.take(), due.origin.map(TimerRun::new));
        cx.timer_failures = due.failures;
        let call = converted.unwrap_or_else(|| due.call.clone());
        match requests::call(Target::Timer(&mut self.state), &mut cx, call.as_bytes()) {
            Ok(()) => self.framework.timers.succeeded(due.number, &call),
            Err(why) => {
                cx.log(&format!("a timer waits for another version of the module: {}: {why}", describe(&call)));
                due.answer = cx.fetched.take();
                self.framework.timers.failed(due, &format!("it doesn't fit this version: {why}"), entry.time_us);
            }
        }
        Some(call)
    }

    /// Runs a request as one transaction, like [`Self::in_transaction`].
    fn run_request(&mut self, entry: &Entry, request: &[u8], output: &mut Output) {
        let scope = self.tables.enter(entry);
        let mut cx = Context::new(entry, output, Some(&mut self.framework));
        cx.identify(&self.state, entry.user().map(User::from));
        let called = match request.starts_with(http::call::PREFIX) {
            true => http::call::execute(&mut self.state, &mut cx, request),
            false => requests::call(Target::Request(&mut self.state), &mut cx, request),
        };
        match called {
            _ if cx.is_refused => return cx.output.reply(&cx.answer),
            Ok(()) => {
                cx.output.reply(&cx.answer);
                let (keyed, answer) = (cx.keyed, cx.answer);
                let keyed = keyed.map(|keyed| keyed.follow_login(|login| self.state.user_of(login)));
                self.framework.once.end(keyed, &answer, entry.time_us, entry.seed);
            }
            Err(why) if cx.answer.is_empty() => cx.output.reply(json(&One("invalid", &why)).as_bytes()),
            // The error, such as trailing bytes, was found after the method ran. `invalid` rolls the call back.
            Err(why) => invalid(&why),
        }
        self.tables.commit(scope, &mut self.framework.timers.last_call_us);
    }
}

impl<S: Service> StateMachine for Hosted<S> {
    const APP: &'static str = S::APP;
    const VERSION: &'static str = S::VERSION;
    const SCHEMA: u32 = S::SCHEMA;
    const ACCEPTS_FROM: &'static [u32] = S::MIGRATES_FROM;
    const TIMERS: bool = S::TIMERS;
    const USERS: bool = true;
    const SESSIONLESS: bool = true;

    fn interface() -> String {
        Interface::of::<S>()
    }

    fn init(config: &[u8]) -> Result<Self, String> {
        crate::logger::install();
        S::route_settings().map_or(Ok(()), |routes| routes.check())?;
        S::check_arguments()?;
        // A new cluster gets the time only in a second attempt, so ask for it before the costly part.
        let mut framework = FrameworkState::default();
        if S::TIMERS {
            framework.timers.follow_code(&S::schedules())?;
        }
        let (tables, state) = Tables::init(|| configure(S::begin(config)?, config))?;
        let config = if S::CONFIGURE.is_some() { config.to_vec() } else { Vec::new() };
        Ok(Self { state, tables, framework, coming: Saved::default(), config })
    }

    fn apply(&mut self, entry: &Entry, request: &[u8], output: &mut Output) {
        if S::TIMERS && entry.user() == Some(OPERATOR) {
            return output.reply(self.framework.timers.end(request, S::timer_methods()).as_bytes());
        }
        if !self.tables.execute_for_operator(entry, request, output, &mut self.framework.timers.last_call_us) {
            self.run_request(entry, request, output);
        }
    }

    fn query(&self, entry: &Entry, request: &[u8], output: &mut Output) {
        track_time();
        if S::TIMERS && entry.user() == Some(OPERATOR) {
            return output.reply(self.framework.timers.query(request, S::timer_methods(), S::convert_timer).as_bytes());
        }
        if self.tables.answer_operator(entry, request, output) {
            return;
        }
        if request.starts_with(http::wire::RUN_PREFIX) {
            let answer = http::run::answer(&self.state, &self.tables, &self.framework.once, entry, request);
            track_time(); // A handler has the node's time, so a stale time of the log doesn't matter.
            return output.reply(&answer.unwrap_or_else(|why| json(&One("invalid", &why)).into()));
        }
        let _scope = self.tables.enter_query(entry);
        let mut cx = Context::new(entry, output, None);
        cx.identify(&self.state, entry.user().map(User::from));
        match requests::call(Target::Query(&self.state), &mut cx, request) {
            Ok(()) if cx.knows_caller.get() => cx.output.reply(&cx.answer),
            Ok(()) => cx.output.reply_to_all(&cx.answer),
            Err(why) => cx.output.reply_to_all(json(&One("invalid", &why)).as_bytes()),
        }
    }

    fn connect(&mut self, entry: &Entry, output: &mut Output) {
        self.in_transaction(entry, |this| {
            this.state.connected(&mut Context::new(entry, output, Some(&mut this.framework)))
        });
    }

    fn disconnect(&mut self, entry: &Entry, output: &mut Output) {
        self.in_transaction(entry, |this| {
            this.state.disconnected(&mut Context::new(entry, output, Some(&mut this.framework)))
        });
    }

    fn timer(&mut self, entry: &Entry, output: &mut Output) {
        let Some(timer) = self.framework.timers.next_due(entry.time_us) else {
            return self.tables.step_backfill(entry, output);
        };
        self.in_transaction(entry, |this| {
            if let Some(call) = this.run_timer(timer, entry, output) {
                output.reply(describe(&call).as_bytes());
            }
        });
    }

    fn timer_failed(&mut self, entry: &Entry, reason: &str, output: &mut Output) {
        let timers = &mut self.framework.timers;
        let Some(timer) = timers.next_due(entry.time_us) else {
            return self.tables.fail_backfill(entry, reason, output);
        };
        let Some(failed) = timers.take(timer, entry.time_us) else { return };
        let description = describe(&failed.call);
        output.log(&format!("a timer failed: {description}: {reason}"));
        output.reply(description.as_bytes());
        timers.failed(failed, reason, entry.time_us);
    }

    fn answer(&mut self, entry: &Entry, fetch: [u8; 16], answer: &[u8], _: &mut Output) {
        self.framework.timers.answer(u128::from_le_bytes(fetch) as u64, answer, entry.time_us);
    }

    fn snapshot(&self) -> impl Iterator<Item = Vec<u8>> {
        let mut records = Vec::new();
        self.write_fields(&mut |record| records.push(record.to_vec()));
        self.tables.precede(records.into_iter())
    }

    fn restore(&mut self, _: u32, record: &[u8]) -> Result<(), String> {
        if !self.tables.restore(record)? {
            self.coming.push(record);
        }
        Ok(())
    }

    fn restored(&mut self, schema: u32) -> Result<(), String> {
        let saved = std::mem::take(&mut self.coming);
        self.take_over(schema, saved)
    }
}

impl<S: Service> Piped for Hosted<S> {
    fn write_state(&self, write: &mut dyn FnMut(&[u8])) {
        self.tables.write(write);
        self.write_fields(write);
    }

    fn read_state(&mut self, schema: u32, records: RecordReader) -> Result<(), String> {
        let saved = self.tables.read(records)?;
        self.take_over(schema, saved)
    }
}
