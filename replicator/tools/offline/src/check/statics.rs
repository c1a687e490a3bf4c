//! Finds queries of a service in Rust that initialise a lazy static, such as a `LazyLock`.
//!
//! A query's writes to memory are discarded, so each query initialises the static anew. The check sends a query twice as
//! a request, whose writes stay. If the second call needs far less fuel, the first call has initialised something.

use std::collections::BTreeMap;

use replicator_machine::{Machine, RequestResult};
use serde_json::Value;

use super::{Finding, Report, dynamic::Query, is_typescript};
use crate::{OfflineError, ServiceCall};

/// Maximum number of different calls that are tried for each method.
const CALLS_MAX: usize = 8;
/// The least cost of an initialisation that is reported: about 1 ms. A `Regex` that is built already spends nearly a
/// million on its search cache, which `LazyLock::force` can't save.
const FUEL_MIN: u64 = 5_000_000;
/// The first call must need at least this many times the fuel of the second.
const FACTOR_MIN: u64 = 10;

/// Tries those `calls` that are queries by the module's `interface`. `fresh` must have executed nothing since a swap.
pub(super) fn check<'a>(
    interface: &str,
    mut fresh: Machine,
    calls: impl Iterator<Item = &'a Query>,
    report: &mut Report,
) -> Result<(), OfflineError> {
    if is_typescript(&fresh.stats().module_description) {
        return Ok(());
    }
    let interface: Value = serde_json::from_str(interface).unwrap_or_default();
    let queries = interface["methods"].as_array().into_iter().flatten().filter(|method| method["kind"] == "query");
    let mut calls_left = BTreeMap::from_iter(queries.filter_map(|method| Some((method["name"].as_str()?, CALLS_MAX))));
    for Query { user, request } in calls {
        let (Some(user), Some(ServiceCall { method, .. })) = (user, ServiceCall::read(request)) else { continue };
        let Some(left @ 1..) = calls_left.get_mut(&*method) else { continue };
        *left -= 1;
        let mut measure = || {
            let result = fresh.try_request(user, request).map_err(OfflineError::Query)?;
            Ok::<_, OfflineError>(matches!(result, RequestResult::Reply(_)).then(|| fresh.last_call_fuel()))
        };
        if let (Some(first), Some(second)) = (measure()?, measure()?)
            && first >= (FACTOR_MIN * second).max(second + FUEL_MIN)
        {
            let advice = "Call `LazyLock::force` in `#[init]`";
            let cost = format!("which takes {first} fuel instead of {second}");
            report.add(
                "statics",
                Finding::Warn,
                format!("the query {method} initialises a static in each call, {cost}. {advice}"),
            );
        }
    }
    Ok(())
}
