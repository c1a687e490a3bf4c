//! A state machine that runs the judge's service, which executes any statement.

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
};

use bytes::Bytes;
use replicator_cli::code_cache;
use replicator_machine::{
    AppliedEntry, Command, Entry, Genesis, Limits, Machine, ModuleSource, Outcome, Push, QueryOutcome, RequestResult,
    StatePart, engine_fingerprint, load,
};
use replicator_offline::{check::SQL_OPERATOR, client_response};
use replicator_types::{ClusterId, FEATURE_LEVEL, Lineage, LogIndex, ModuleHash, Position, Seed, Sequence, SessionId};
use replicator_typescript::{Builder, Project};
use serde_json::{Value, json};

pub(crate) type Parts = BTreeSet<StatePart>;

pub(crate) fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(path)
}

pub(crate) static TYPESCRIPT: LazyLock<Bytes> = LazyLock::new(|| {
    code_cache::install(false);
    let project = Project::open(&source("tests/e2e/tests/typescript/judge")).expect("the service exists");
    Builder::new().and_then(|mut builder| builder.build(&project)).expect("the service builds").module.into()
});

pub(crate) static RUST: LazyLock<Bytes> = LazyLock::new(|| {
    code_cache::install(false);
    let built = source("").join(env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into())).join("modules/judge.wasm");
    let path = env::var_os("JUDGE_MODULE").map_or(built, PathBuf::from);
    fs::read(path).expect("`make table-modules` has built the module").into()
});

struct OneModule(Bytes);

impl ModuleSource for OneModule {
    fn module(&self, _: &ModuleHash) -> Option<Bytes> {
        Some(self.0.clone())
    }
}

pub(crate) struct Service {
    pub(crate) machine: Machine,
    session: SessionId,
    sequence: u64,
}

/// The result of a query, and the parts that it depends on.
pub(crate) struct Answer {
    pub(crate) rows: Value,
    parts: Parts,
}

impl Answer {
    /// Whether a node would evaluate the query again. Without parts, or with over 1,000, it does so after each entry.
    pub(crate) fn is_outdated_by(&self, changed: &Parts) -> bool {
        !(1..=1_000).contains(&self.parts.len()) || !self.parts.is_disjoint(changed)
    }
}

impl Service {
    pub(crate) fn start(module: &Bytes) -> Self {
        let machine = Machine::new(Arc::new(OneModule(module.clone())));
        let mut service = Self { machine, session: SessionId::default(), sequence: 0 };
        service.apply(Command::Genesis(Box::new(Genesis {
            cluster: ClusterId([1; 16]),
            lineage: Lineage(1),
            module: load::hash(module),
            app_config: Bytes::new(),
            // A bulk write must not name so many parts that it exceeds a small limit.
            limits: Limits { output_bytes: 32 << 10, ..Limits::default() },
            engine: engine_fingerprint(),
        })));
        service.apply(Command::RaiseLevel { level: FEATURE_LEVEL });
        let opened = service.apply(Command::OpenSession { ttl_us: 0 }).outcome;
        let Outcome::SessionOpened { session, .. } = opened else { panic!("{opened:?}") };
        Self { session, ..service }
    }

    pub(crate) fn read(&mut self, sql: &str) -> Answer {
        let outcome = self.machine.query(None, json!({ "read": [[sql]] }).to_string().as_bytes());
        let Ok(QueryOutcome::Answered { result, pushes, .. }) = outcome else { panic!("{sql}: {outcome:?}") };
        let rows = response(&result)["ok"].take();
        assert!(rows.as_str().is_some_and(|rows| rows.starts_with("[[")), "{sql}: {result:?}");
        Answer { rows, parts: parts(pushes) }
    }

    /// Calls a method of the service, or makes an operator's call if `method` begins with `$`. Returns the response,
    /// and the parts that have changed.
    pub(crate) fn call(&mut self, method: &str, arguments: Value) -> (Value, Parts) {
        self.sequence += 1;
        let (session, sequence) = (self.session, Sequence(self.sequence));
        let request = json!({ method: arguments }).to_string().into();
        let AppliedEntry { outcome, pushes, .. } = self.apply(if method.starts_with('$') {
            let user = SQL_OPERATOR.to_owned().try_into().expect("the name is short");
            Command::UserRequest { user, session, sequence, acked_below: sequence, request }
        } else {
            Command::Request { session, sequence, acked_below: sequence, request }
        });
        let Outcome::Executed { result, .. } = outcome else { panic!("{method}: {outcome:?}") };
        (response(&result), parts(pushes))
    }

    /// Runs an operator's script, which must succeed.
    pub(crate) fn run_script(&mut self, sql: &str) -> Parts {
        let (response, parts) = self.call("$sql", json!({ "sql": sql }));
        assert!(response["ok"].is_object(), "{sql}: {response}");
        parts
    }

    /// Moves the state into a new instance of the module. A node then evaluates all live queries again.
    pub(crate) fn swap(&mut self) {
        assert_eq!(self.apply(Command::Erase { before: LogIndex(0) }).outcome, Outcome::Erased);
    }

    fn apply(&mut self, command: Command) -> AppliedEntry {
        let index = self.machine.applied().map_or(0, |applied| applied.index.0 + 1);
        let seed = Seed(u128::from(index).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835).to_le_bytes());
        let entry = Entry { time_us: 1_000_000, seed, command };
        self.machine.apply(Position::new(1, index), &entry).expect("the machine doesn't halt")
    }
}

fn response(result: &RequestResult) -> Value {
    let response = client_response(result).unwrap_or_else(|trap| panic!("{trap}"));
    serde_json::from_slice(response).expect("responses are JSON")
}

fn parts(pushes: Vec<Push>) -> Parts {
    pushes.iter().filter_map(StatePart::named_by).collect()
}
