//! Describes the requests and queries that run or wait at a node, by method, and a swap in progress.

use replicator_proto::replicator::v1::{BusyMethod, StatusResponse};

/// Maximum number of methods listed in a line of text. The JSON output lists all.
const NAMED_MAX: usize = 3;

/// Returns a line for a node's swap, one for its requests and one for its queries, if it has any.
pub(crate) fn work_lines(status: &StatusResponse) -> Vec<String> {
    let requests = describe_calls(status, "requests", |method| (method.running_requests, method.waiting_requests));
    let queries = describe_calls(status, "queries", |method| (method.running_queries, method.waiting_queries));
    describe_swap(status).into_iter().chain(requests).chain(queries).collect()
}

/// Describes the swap that a node is executing or rehearsing.
pub(crate) fn describe_swap(status: &StatusResponse) -> Option<String> {
    (!status.swap.is_empty()).then(|| format!("{} {}", status.node_id, status.swap))
}

/// Formats a node's busy methods for one `kind` of call. `count` returns a method's `(running, waiting)` calls.
fn describe_calls(status: &StatusResponse, kind: &str, count: fn(&BusyMethod) -> (u64, u64)) -> Option<String> {
    let methods = status.busy_methods.iter().filter_map(|method| {
        let (running, waiting) = count(method);
        let name = if method.name.is_empty() { "other" } else { method.name.as_str() };
        (running > 0 || waiting > 0).then(|| format!("{name} ({running} running, {waiting} waiting)"))
    });
    let mut parts: Vec<String> = methods.collect();
    if parts.len() > NAMED_MAX {
        let omitted = parts.len() - NAMED_MAX;
        parts.truncate(NAMED_MAX);
        parts.push(format!("and {omitted} more"));
    }
    (!parts.is_empty()).then(|| format!("{kind} at {}: {}", status.node_id, parts.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(busy_methods: Vec<BusyMethod>) -> Vec<String> {
        work_lines(&StatusResponse { node_id: "n1".into(), busy_methods, ..StatusResponse::default() })
    }

    fn query(name: &str) -> BusyMethod {
        BusyMethod { name: name.into(), running_queries: 8, waiting_queries: 16, ..BusyMethod::default() }
    }

    #[test]
    fn idle_node_has_no_lines() {
        assert!(lines(Vec::new()).is_empty());
    }

    #[test]
    fn requests_and_queries_have_a_line_each() {
        let unknown = BusyMethod { running_requests: 2, ..BusyMethod::default() };
        let expected =
            ["requests at n1: other (2 running, 0 waiting)", "queries at n1: report (8 running, 16 waiting)"];
        assert_eq!(lines(vec![query("report"), unknown]), expected);
        let manual = include_str!("../../../../../docs/operations/overload.md");
        assert!(manual.lines().any(|line| line == expected[1]), "the page on overload shows another line");
    }

    #[test]
    fn further_methods_are_only_counted() {
        let text = lines(["a", "b", "c", "d", "e"].map(query).into()).concat();
        assert!(text.ends_with("c (8 running, 16 waiting), and 2 more"), "{text}");
    }
}
