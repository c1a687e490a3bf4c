//! Logs slow executions of the wasm module, with the method name and the user.

use std::sync::Arc;

use replicator_environment::contain_panics;
use replicator_node::{LongExecution, Node};
use serde_json::Value;
use tokio::runtime::Handle;

use crate::{http::Application, interface::Interface};

/// Registers a callback that logs `node`'s slow executions. The method name is looked up on the current runtime, so
/// that the executing thread isn't delayed.
pub(super) fn log_long_executions(node: &Arc<Node>) {
    let (application, runtime, watched) = (Application::default(), Handle::current(), Arc::downgrade(node));
    node.requests.report_long_executions(move |execution| {
        if let Some(node) = watched.upgrade() {
            let application = application.clone();
            drop(runtime.spawn(contain_panics(async move { log(&node, &application, execution).await })));
        }
    });
}

async fn log(node: &Node, application: &Application, execution: LongExecution) {
    let LongExecution { is_query, request, user, index, took } = execution;
    // If the module doesn't describe its interface, log without the method name.
    let Some(module) = node.requests.next_module(None).await else { return };
    let described = application.description(node, module).await.ok();
    let interface = described.and_then(|described| Interface::read(&described.text).ok()?);
    let method = interface.and_then(|interface| method_of(&interface, request.as_ref()?));
    let what = match (is_query, &request) {
        (true, _) => "a query",
        (false, Some(_)) => "a request",
        (false, None) => "a tick, or the beginning or end of a session,",
    };
    let (user, took_ms) = (user.as_ref().map(|user| user.as_str()), took.as_millis());
    tracing::warn!(method, user, index = index.0, took_ms, "{what} was executed for long: all others waited for it");
}

/// Returns the method of `interface` that the JSON `request` calls, if any. A request is the method's name, or an
/// object with that name as a key (docs/reference/guest-abi.md).
fn method_of(interface: &Interface, request: &[u8]) -> Option<String> {
    let name = |name: &String| interface.method(name).map(|method| method.name.clone());
    match serde_json::from_slice(request).ok()? {
        Value::String(method) => name(&method),
        Value::Object(fields) => fields.keys().find_map(name),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn method_of_a_request_is_named_only_if_the_module_has_it() {
        let method = |name| json!({ "name": name, "kind": "request", "doc": "", "arguments": [], "returns": true });
        let interface = json!({
            "app": "hall", "version": "1", "methods": [method("book"), method("free")], "events": [], "$defs": {},
        });
        let interface = serde_json::from_value(interface).expect("it is a description");
        for (request, expected) in [
            (&br#"{"book":{"seat":"A1"}}"#[..], Some("book")),
            (br#"{"once":"7","book":{}}"#, Some("book")),
            (br#""free""#, Some("free")),
            (br#""a secret""#, None),
            (br#"{"secret":{}}"#, None),
            (b"\xff", None),
        ] {
            assert_eq!(method_of(&interface, request).as_deref(), expected);
        }
    }
}
