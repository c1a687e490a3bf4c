//! Classifies requests and queries by method, using a callback of the server layer, and reports each method's load:
//! running calls, waiting calls and execution time.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use replicator_scheduler::MethodId;
use replicator_types::ModuleHash;

use super::Requests;
use crate::apply::{EvaluatedQuery, QueryRequest};

/// An overload message names at most this many causes, each with at least `NAMED_SHARE_MIN` of the busy time.
const NAMED_MAX: usize = 3;
const NAMED_SHARE_MIN: f64 = 0.1;

/// Maps a request's payload to its index in [`MethodLabels::names`], or to `None` if its method is unknown.
pub type FindMethod = Box<dyn Fn(&[u8]) -> Option<usize> + Send + Sync>;

/// The methods of the active module. Requests of one method are expected to take about the same time.
pub struct MethodLabels {
    pub names: Vec<String>,
    /// Finds a request's method in `names`. It is called for each request, so it must be fast.
    pub find: FindMethod,
}

/// One module's method labels, and query counters indexed by [`MethodId`]. Id 0 stands for an unknown method.
pub(super) struct Methods {
    labels: MethodLabels,
    queries: Vec<Arc<QueryCounters>>,
}

#[derive(Default)]
struct QueryCounters {
    /// Number of queries in flight. `running` counts the long queries among them that have started.
    in_flight: AtomicU64,
    running: AtomicU64,
    total_ns: AtomicU64,
}

impl QueryCounters {
    fn add_time(&self, took: Duration) {
        self.total_ns.fetch_add(took.as_nanos() as u64, Relaxed);
    }

    fn activity(&self) -> Activity {
        let (running, total_seconds) = (self.running.load(Relaxed), self.total_ns.load(Relaxed) as f64 / 1e9);
        Activity { running, waiting: self.in_flight.load(Relaxed).saturating_sub(running), total_seconds }
    }
}

impl Default for Methods {
    fn default() -> Self {
        Self::new(MethodLabels { names: Vec::new(), find: Box::new(|_| None) })
    }
}

impl Methods {
    fn new(labels: MethodLabels) -> Self {
        Self { queries: (0..=labels.names.len()).map(|_| Arc::default()).collect(), labels }
    }

    fn names(&self) -> impl Iterator<Item = Option<&String>> {
        std::iter::once(None).chain(self.labels.names.iter().map(Some))
    }

    /// Returns the table for the next module. A method that keeps its name keeps its in-flight counts, but its total
    /// time is reset.
    fn followed_by(&self, labels: MethodLabels) -> Self {
        let (old, mut next): (BTreeMap<_, _>, _) = (self.names().zip(&self.queries).collect(), Self::new(labels));
        next.queries =
            next.names().map(|name| old.get(&name).map_or_else(Arc::default, |old| Arc::clone(old))).collect();
        next.queries.iter().for_each(|counters| counters.total_ns.store(0, Relaxed));
        next
    }

    pub(super) fn label(&self, request: &[u8]) -> MethodId {
        MethodId((self.labels.find)(request).map_or(0, |index| index + 1))
    }
}

/// A guard that counts a group of queries as in flight.
pub(super) struct CountedQueries(Arc<Methods>, Vec<MethodId>);

impl CountedQueries {
    fn counters(&self) -> impl Iterator<Item = &QueryCounters> {
        self.1.iter().map(|method| &*self.0.queries[method.0])
    }

    /// Adds the execution times of `answers`, which cover a prefix of the group. `None` marks a long query, and adds
    /// nothing.
    pub(super) fn add_times(&self, answers: &[Option<EvaluatedQuery>]) {
        for (counters, answer) in self.counters().zip(answers) {
            counters.add_time(answer.as_ref().map_or(Duration::ZERO, |answer| answer.took));
        }
    }

    /// Returns the method of the first query.
    pub(super) fn method(&self) -> MethodId {
        self.1[0]
    }

    /// Counts the first query as running.
    pub(super) fn start(&self) -> RunningQuery {
        let running = RunningQuery(self.0.clone(), self.method());
        running.counters().running.fetch_add(1, Relaxed);
        running
    }
}

impl Drop for CountedQueries {
    fn drop(&mut self) {
        self.counters().for_each(|counters| _ = counters.in_flight.fetch_sub(1, Relaxed));
    }
}

/// A guard that counts a long query as running.
pub(super) struct RunningQuery(Arc<Methods>, MethodId);

impl RunningQuery {
    fn counters(&self) -> &QueryCounters {
        &self.0.queries[self.1.0]
    }

    pub(super) fn add_time(&self, took: Duration) {
        self.counters().add_time(took);
    }
}

impl Drop for RunningQuery {
    fn drop(&mut self) {
        self.counters().running.fetch_sub(1, Relaxed);
    }
}

/// The load from one method's requests or queries, counting only this node's clients.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Activity {
    /// Number of admitted requests that aren't applied yet, or of long queries that have started.
    pub running: u64,
    pub waiting: u64,
    /// Total execution time since the module became active or the node started, whichever is later.
    pub total_seconds: f64,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct MethodLoad {
    /// None for the calls whose method is unknown.
    pub name: Option<String>,
    /// The fraction of the state machine's recent busy time that this method's requests took.
    pub share: f64,
    pub requests: Activity,
    pub queries: Activity,
}

/// The load on a node's state machine.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MachineLoad {
    /// True if, in the last few seconds, requests were rejected or held for long because the state machine was busy.
    pub is_overloaded: bool,
    /// Number of requests that admission control holds back.
    pub held: usize,
    pub methods: Vec<MethodLoad>,
    /// The fraction of the state machine's recent busy time that queries took.
    pub query_share: f64,
}

impl MachineLoad {
    /// Describes the overload and its main causes. Returns `None` if the node isn't overloaded.
    pub(crate) fn describe_overload(&self) -> Option<String> {
        const OVERLOADED: &str = "it is overloaded: requests arrive faster than the application executes them";
        let methods = self.methods.iter().filter_map(|method| Some((method.name.as_deref()?, method.share)));
        let mut causes: Vec<_> = methods.chain([("queries", self.query_share)]).collect();
        causes.retain(|(_, share)| *share >= NAMED_SHARE_MIN);
        causes.sort_by(|one, other| other.1.total_cmp(&one.1));
        let named = causes.iter().take(NAMED_MAX).map(|(name, share)| format!("{name} ({:.0} %)", share * 100.0));
        self.is_overloaded.then(|| match named.collect::<Vec<_>>().join(", ") {
            named if named.is_empty() => OVERLOADED.to_owned(),
            named => format!("{OVERLOADED}, and its time goes to {named}"),
        })
    }
}

impl Requests {
    /// Waits until the active module differs from `known`, and returns the active module. Returns `None` at shutdown.
    pub async fn next_module(&self, known: Option<ModuleHash>) -> Option<ModuleHash> {
        let mut watched = self.applier.slow_state.clone();
        let state = watched.wait_for(|state| state.modules.last().is_some_and(|span| Some(span.module) != known));
        state.await.ok()?.modules.last().map(|span| span.module)
    }

    /// Classifies all further requests and queries with `labels`, and resets the per-method cost estimates.
    pub fn label_methods(&self, labels: MethodLabels) {
        let methods = self.labels.read().unwrap_or_else(PoisonError::into_inner).followed_by(labels);
        *self.labels.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(methods);
        self.applier.waiters.forget_methods();
    }

    pub(super) fn count_queries(&self, reads: &[QueryRequest]) -> CountedQueries {
        let methods = self.labels.read().unwrap_or_else(PoisonError::into_inner).clone();
        let ids = reads.iter().map(|read| methods.label(&read.request)).collect();
        let counted = CountedQueries(methods, ids);
        counted.counters().for_each(|counters| _ = counters.in_flight.fetch_add(1, Relaxed));
        counted
    }

    #[must_use]
    pub fn machine_load(&self) -> MachineLoad {
        let (time_use, held) = self.applier.waiters.time_use(Instant::now());
        let known = self.labels.read().unwrap_or_else(PoisonError::into_inner);
        let methods = known.names().zip(&known.queries).enumerate().map(|(id, (name, queries))| {
            let used = time_use.methods.get(id).copied().unwrap_or_default();
            let waiting = held.get(&MethodId(id)).copied().unwrap_or_default();
            let requests = Activity { running: used.in_log.into(), waiting, total_seconds: used.total_seconds };
            MethodLoad { name: name.cloned(), share: used.share, requests, queries: queries.activity() }
        });
        let held = held.values().sum::<u64>() as usize;
        let (is_overloaded, query_share) = (time_use.is_overloaded, time_use.query_share);
        MachineLoad { is_overloaded, held, methods: methods.collect(), query_share }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_names_the_largest_causes_first() {
        let method =
            |name: Option<&str>, share| MethodLoad { name: name.map(Into::into), share, ..MethodLoad::default() };
        let methods = vec![method(None, 0.15), method(Some("quick"), 0.05), method(Some("work"), 0.3)];
        let load = MachineLoad { is_overloaded: true, held: 0, methods, query_share: 0.5 };
        let text = load.describe_overload().expect("it is overloaded");
        assert!(text.ends_with("its time goes to queries (50 %), work (30 %)"), "{text}");
        assert_eq!(MachineLoad { is_overloaded: false, ..load }.describe_overload(), None);
    }

    #[test]
    fn overload_is_described_as_in_the_manual() {
        let import = MethodLoad { name: Some("import".into()), share: 0.94, ..MethodLoad::default() };
        let load = MachineLoad { is_overloaded: true, held: 0, methods: vec![import], query_share: 0.0 };
        let line = format!("\nn1: {}\n", load.describe_overload().expect("it is overloaded"));
        assert!(include_str!("../../../../docs/operations/overload.md").contains(&line), "{line}");
    }
}
