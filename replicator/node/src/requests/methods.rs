//! Labels requests and queries with their methods, by a function from the layer above, and reports for each method
//! what runs, what waits, and how much time it has taken.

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

/// A report names at most this many methods, and none with less than this part of the time.
const NAMED_MAX: usize = 3;
const NAMED_SHARE_MIN: f64 = 0.1;

/// Returns the index of a request's method, or None if that is unknown.
pub type FindMethod = Box<dyn Fn(&[u8]) -> Option<usize> + Send + Sync>;

/// The methods of the active module. Requests of one method are expected to take about the same time.
pub struct MethodLabels {
    pub names: Vec<String>,
    /// Finds a request's method in `names`. It is called for each request, so it must be fast.
    pub find: FindMethod,
}

/// The labels of one module, and the counters of its queries for each [`MethodId`].
pub(super) struct Methods {
    labels: MethodLabels,
    queries: Vec<Arc<QueryCounters>>,
}

#[derive(Default)]
struct QueryCounters {
    /// The queries that are under way, and the long ones among them that have started.
    under_way: AtomicU64,
    running: AtomicU64,
    total_ns: AtomicU64,
}

impl QueryCounters {
    fn add_time(&self, took: Duration) {
        self.total_ns.fetch_add(took.as_nanos() as u64, Relaxed);
    }

    fn activity(&self) -> Activity {
        let (running, total_seconds) = (self.running.load(Relaxed), self.total_ns.load(Relaxed) as f64 / 1e9);
        Activity { running, waiting: self.under_way.load(Relaxed).saturating_sub(running), total_seconds }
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

    /// Returns the methods of the next module. Those that stay keep counting the queries that are under way.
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

/// Counts a group of queries as under way, until it is dropped.
pub(super) struct CountedQueries(Arc<Methods>, Vec<MethodId>);

impl CountedQueries {
    fn counters(&self) -> impl Iterator<Item = &QueryCounters> {
        self.1.iter().map(|method| &*self.0.queries[method.0])
    }

    /// Adds the times of the answers to the first queries. None stands for a long one.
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
        self.counters().for_each(|counters| _ = counters.under_way.fetch_sub(1, Relaxed));
    }
}

/// Counts a long query as running, until it is dropped.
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

/// The requests or the queries of one method, from this node's clients.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Activity {
    /// The requests that are in the log and not applied yet, or the long queries that have started.
    pub running: u64,
    pub waiting: u64,
    /// The module's time since it became active, or the node started.
    pub total_seconds: f64,
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct MethodLoad {
    /// None for the calls whose method is unknown.
    pub name: Option<String>,
    /// The requests' part of the time in which the machine was busy during the last seconds.
    pub share: f64,
    pub requests: Activity,
    pub queries: Activity,
}

/// The load of a node's machine.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MachineLoad {
    /// Whether requests were refused, or have waited for long, in the last seconds because the machine is busy.
    pub is_overloaded: bool,
    /// How many requests wait for room in the log.
    pub held: usize,
    pub methods: Vec<MethodLoad>,
    /// The part of the time that queries take, like [`MethodLoad::share`].
    pub query_share: f64,
}

impl MachineLoad {
    /// Describes the overload and its causes. None if there is none.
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
    /// Waits until another module than `known` is active, and returns it. None when the node ends.
    pub async fn next_module(&self, known: Option<ModuleHash>) -> Option<ModuleHash> {
        let mut watched = self.applier.slow_state.clone();
        let state = watched.wait_for(|state| state.modules.last().is_some_and(|span| Some(span.module) != known));
        state.await.ok()?.modules.last().map(|span| span.module)
    }

    /// Labels all further requests by `labels`, and measures their costs anew.
    pub fn label_methods(&self, labels: MethodLabels) {
        let methods = self.labels.read().unwrap_or_else(PoisonError::into_inner).followed_by(labels);
        *self.labels.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(methods);
        self.applier.waiters.forget_methods();
    }

    pub(super) fn count_queries(&self, reads: &[QueryRequest]) -> CountedQueries {
        let methods = self.labels.read().unwrap_or_else(PoisonError::into_inner).clone();
        let ids = reads.iter().map(|read| methods.label(&read.request)).collect();
        let counted = CountedQueries(methods, ids);
        counted.counters().for_each(|counters| _ = counters.under_way.fetch_add(1, Relaxed));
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
