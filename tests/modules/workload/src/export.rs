//! Exports the service, with one addition: an empty request gets an empty answer. A module with a protocol of its own
//! can give such answers, which are a boundary case of the limits, but a service can't.

pub(crate) use framework::__private::*;
use framework::Hosted;
use statemachine::{Context, Output, Piped, RecordReader, StateMachine};

use crate::Workload;

/// Replaces the macro by which `#[service]` exports the service.
macro_rules! export_wrapped {
    ($hosted:ty, piped) => {
        statemachine::export!($crate::__private::WithEmptyAnswers, piped);
    };
}
pub(crate) use export_wrapped as export;

type Inner = Hosted<Workload>;

pub(crate) struct WithEmptyAnswers(Inner);

impl StateMachine for WithEmptyAnswers {
    const APP: &'static str = Inner::APP;
    const VERSION: &'static str = Inner::VERSION;
    const SCHEMA: u32 = Inner::SCHEMA;
    const TICKS: bool = Inner::TICKS;
    const TIMERS: bool = Inner::TIMERS;
    const USERS: bool = Inner::USERS;
    const SESSIONLESS: bool = Inner::SESSIONLESS;

    fn interface() -> String {
        let mut text = Inner::interface();
        if crate::is_open() {
            text = text.replace(r#""topics":"#, r#""no_topics":"#).replace(r#""logged_in":"#, r#""no_logged_in":"#);
        }
        text
    }

    fn init(config: &[u8]) -> Result<Self, String> {
        Inner::init(config).map(Self)
    }

    fn apply(&mut self, context: &Context, request: &[u8], output: &mut Output) {
        if !request.is_empty() {
            self.0.apply(context, request, output);
        }
    }

    fn query(&self, context: &Context, request: &[u8], output: &mut Output) {
        self.0.query(context, request, output);
    }

    fn tick(&mut self, context: &Context, output: &mut Output) {
        self.0.tick(context, output);
    }

    fn timer(&mut self, context: &Context, output: &mut Output) {
        self.0.timer(context, output);
    }

    fn timer_failed(&mut self, context: &Context, reason: &str, output: &mut Output) {
        self.0.timer_failed(context, reason, output);
    }

    fn answer(&mut self, context: &Context, fetch: [u8; 16], answer: &[u8], output: &mut Output) {
        self.0.answer(context, fetch, answer, output);
    }

    fn snapshot(&self) -> impl Iterator<Item = Vec<u8>> {
        self.0.snapshot()
    }

    fn restore(&mut self, schema: u32, record: &[u8]) -> Result<(), String> {
        self.0.restore(schema, record)
    }

    fn restored(&mut self, schema: u32) -> Result<(), String> {
        self.0.restored(schema)
    }
}

impl Piped for WithEmptyAnswers {
    fn write_state(&self, write: &mut dyn FnMut(&[u8])) {
        self.0.write_state(write);
    }

    fn read_state(&mut self, schema: u32, records: RecordReader) -> Result<(), String> {
        self.0.read_state(schema, records)
    }
}
