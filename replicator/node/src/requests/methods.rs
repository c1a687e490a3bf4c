//! Labels requests with their methods, by a function from the layer above, and reports which methods take the
//! machine's time.

use std::{sync::PoisonError, time::Instant};

use replicator_types::ModuleHash;

use super::Requests;
use crate::apply::MethodId;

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

impl Default for MethodLabels {
    fn default() -> Self {
        Self { names: Vec::new(), find: Box::new(|_| None) }
    }
}

impl MethodLabels {
    pub(super) fn label(&self, request: &[u8]) -> MethodId {
        MethodId((self.find)(request).map_or(0, |index| index + 1))
    }
}

/// The machine's time for the requests of one method from this node's clients.
#[derive(Debug, Clone, PartialEq)]
pub struct MethodTime {
    /// None for the requests whose method is unknown.
    pub name: Option<String>,
    /// The time since the module became active, or the node started.
    pub total_seconds: f64,
    /// The method's part of the time in which the machine was busy during the last seconds.
    pub share: f64,
}

/// The load of a node's machine.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MachineLoad {
    /// Whether requests were refused, or have waited for long, in the last seconds because the machine is busy.
    pub is_overloaded: bool,
    /// How many requests wait for room in the log.
    pub held: usize,
    pub methods: Vec<MethodTime>,
    /// The part of the time that queries take, like [`MethodTime::share`].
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
        *self.labels.write().unwrap_or_else(PoisonError::into_inner) = labels;
        self.applier.waiters.forget_methods();
    }

    #[must_use]
    pub fn machine_load(&self) -> MachineLoad {
        let (time_use, held) = self.applier.waiters.time_use(Instant::now());
        let labels = self.labels.read().unwrap_or_else(PoisonError::into_inner);
        let names = std::iter::once(None).chain(labels.names.iter().cloned().map(Some));
        let times = time_use.methods.into_iter().chain(std::iter::repeat((0.0, 0.0)));
        let methods = names.zip(times).map(|(name, (total_seconds, share))| MethodTime { name, total_seconds, share });
        let (is_overloaded, query_share) = (time_use.is_overloaded, time_use.query_share);
        MachineLoad { is_overloaded, held, methods: methods.collect(), query_share }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_names_the_largest_causes_first() {
        let method = |name: Option<&str>, share| MethodTime { name: name.map(Into::into), total_seconds: 1.0, share };
        let methods = vec![method(None, 0.15), method(Some("quick"), 0.05), method(Some("work"), 0.3)];
        let load = MachineLoad { is_overloaded: true, held: 0, methods, query_share: 0.5 };
        let text = load.describe_overload().expect("it is overloaded");
        assert!(text.ends_with("its time goes to queries (50 %), work (30 %)"), "{text}");
        assert_eq!(MachineLoad { is_overloaded: false, ..load }.describe_overload(), None);
    }
}
