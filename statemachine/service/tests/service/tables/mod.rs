//! Tests services with tables. This file has the service that most of them use.
#![allow(clippy::unwrap_used)]

mod erasure;
mod forms;
pub(crate) mod imports;
mod judge;
mod live;
mod migrations;
mod operator;
mod orphans;
mod plans;
mod scripts;
mod state;
mod transactions;
mod trap_site;
mod values;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use service::{Context, Hosted, Service, SessionId, service, sql};

#[derive(Default, Serialize, Deserialize)]
struct Library {
    motto: String,
}

#[service(app = "library", schema = 1, tables = "tests/migrations/library")]
impl Library {
    fn add(&mut self, title: String) -> sql::Result<i64> {
        sql!("insert into book (author, title) values (1, ?) returning id", title).fetch_one()
    }

    /// Runs statements, and ends at the first error.
    fn run(&mut self, statements: Vec<String>) -> sql::Result<()> {
        statements.iter().try_for_each(|statement| sql::query(statement).execute().map(drop))
    }

    /// Runs statements, and returns the kinds of their errors.
    fn try_all(&mut self, statements: Vec<String>) -> Vec<String> {
        let errors = statements.iter().filter_map(|statement| sql::query(statement).execute().err());
        errors.map(|error| format!("{:?}", error.kind())).collect()
    }

    fn run_later(&mut self, cx: &mut Context, statements: Vec<String>) {
        cx.after(Duration::from_secs(1), Timer::Later { statements });
    }

    #[timer]
    fn later(&mut self, statements: Vec<String>) -> sql::Result<()> {
        self.run(statements)
    }

    fn run_directly(&mut self, script: String) -> sql::Result<()> {
        sql::with_connection(|connection| Ok(connection.execute_batch(&script)?))
    }

    fn read(&self, statement: String) -> sql::Result<Vec<Value>> {
        sql::query(&statement).fetch_all()
    }

    fn read_directly(&self, script: String) -> sql::Result<()> {
        sql::with_connection(|connection| Ok(connection.execute_batch(&script)?))
    }

    fn set_motto(&mut self, motto: String) {
        self.motto = motto;
    }

    fn poster(&self) -> sql::Result<String> {
        Ok(format!("{}: {}", self.motto, sql!("select count(*) from book").fetch_one::<u64>()?))
    }

    fn wrong(&self) -> sql::Result<String> {
        sql!("select title from book where id = ? or id = ?", 1).execute()?;
        sql!(r#"select "titel" from book"#).fetch_one()
    }
}

/// A service with the calls of a host, without types.
pub(crate) struct Machine<S>(statemachine::testing::Harness<Hosted<S>>);

impl<S: Service> Machine<S> {
    pub(crate) fn new() -> Self {
        Self(statemachine::testing::Harness::new(b"").unwrap())
    }

    pub(crate) fn swap<N: Service>(self) -> Result<Machine<N>, String> {
        self.0.swap(b"").map(Machine)
    }

    /// Makes a call as `operator:sql`. Returns the value of `ok`, or else the whole answer.
    fn operate(&mut self, is_request: bool, call: &[u8]) -> Result<Value, String> {
        let session = SessionId::default();
        self.0.set_user(session, Some("operator:sql"));
        let outcome = if is_request { self.0.request(session, call) } else { self.0.query(session, call) };
        self.0.set_user(session, None);
        let answer: Value = serde_json::from_slice(outcome.reply()).unwrap();
        answer.get("ok").cloned().ok_or_else(|| answer.to_string())
    }

    pub(crate) fn write(&mut self, sql: &str) -> Result<Value, String> {
        self.operate(true, json!({ "$sql": { "sql": sql } }).to_string().as_bytes())
    }

    pub(crate) fn rows(&mut self, sql: &str) -> Value {
        self.operate(false, json!({ "$sql": { "sql": sql } }).to_string().as_bytes()).unwrap()["rows"].take()
    }

    /// Returns the database file at the beginning of the state.
    pub(crate) fn file(&mut self) -> Vec<u8> {
        let records = statemachine::testing::records(&self.0.snapshot());
        let len = u64::from_le_bytes(records[0].strip_prefix(b"rsm-sql1").unwrap().try_into().unwrap());
        records[1..].concat()[..len as usize].to_vec()
    }
}

fn texts(statements: &[&str]) -> Vec<String> {
    statements.iter().map(|statement| (*statement).to_owned()).collect()
}

/// Returns the beginning of a statement that defines the table `n`, with the numbers `i` from 1 to `count`.
fn numbers(count: u32) -> String {
    format!("with recursive n (i) as (select 1 union all select i + 1 from n limit {count})")
}
