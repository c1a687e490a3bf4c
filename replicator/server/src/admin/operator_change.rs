//! Logs and records each change of the cluster with the name of the operator who made it.

use std::sync::Arc;

use replicator_environment::ConnectionOrigin;
use replicator_node::Node;
use replicator_proto::replicator::v1::{self as pb, ErrorReason};
use replicator_storage::{ChangeList, RecordedChange};
use replicator_tls::Caller;
use replicator_types::User;
use tonic::{Request, Status, codegen::http::header::AUTHORIZATION};

use crate::users::AdmittedCaller;

/// How much of a request is quoted in its record, which has at most 1,000 bytes.
const QUOTED_BYTES_MAX: usize = 700;

/// A change that this node is carrying out for an operator. If the caller goes away before it has ended, the change may
/// still happen, so dropping this records it with an unknown outcome.
pub(super) struct OperatorChange {
    node: Arc<Node>,
    list: ChangeList,
    user: String,
    /// The change, beginning with a verb, such as `remove n3`. None once it has ended.
    what: Option<String>,
}

impl OperatorChange {
    pub(super) fn begin<T>(node: &Arc<Node>, request: &Request<T>, what: impl Into<String>) -> Self {
        Self { node: node.clone(), list: ChangeList::Cluster, user: operator(request), what: Some(what.into()) }
    }

    /// Records the change in another list than that of the cluster's own changes.
    pub(super) fn in_list(mut self, list: ChangeList) -> Self {
        self.list = list;
        self
    }

    /// Describes the change more exactly than was possible at its beginning.
    pub(super) fn describe(&mut self, what: String) {
        self.what = Some(what);
    }

    /// Records the change, durably, unless `result` says that it didn't happen. Returns the result for the operator.
    pub(super) async fn end<T>(mut self, result: Result<T, impl Into<Status>>) -> Result<T, Status> {
        let result = result.map_err(Into::into);
        let is_unknown =
            |error| pb::Error::of(error).is_some_and(|error| error.reason() == ErrorReason::OutcomeUnknown);
        if result.as_ref().is_err_and(is_unknown) {
            return result; // Dropping this records the change.
        }
        let what = self.what.take();
        if let Some(what) = what.filter(|_| result.is_ok()) {
            let _ = self.node.changes.record_change(self.list, &self.user, what).await; // Fails only when the node ends.
        }
        result
    }

    /// Prevents a record, because there was nothing to change.
    pub(super) fn cancel(&mut self) {
        self.what = None;
    }
}

impl Drop for OperatorChange {
    fn drop(&mut self) {
        if let Some(what) = self.what.take() {
            self.node.changes.record_change(
                self.list,
                &self.user,
                format!("{what} (it isn't known whether this happened)"),
            );
        }
    }
}

/// Returns the caller's name from the certificate, token or login, or "anybody" if there is none, as without TLS.
pub(super) fn operator<T>(request: &Request<T>) -> String {
    let authorization = request.metadata().get(AUTHORIZATION.as_str()).and_then(|given| given.to_str().ok());
    let caller = request.extensions().get::<ConnectionOrigin>().map(|origin| origin.caller(authorization));
    if let Some(Caller::Known(subject)) = caller.as_deref() {
        return subject.name.clone();
    }
    let login = request.extensions().get::<AdmittedCaller>().and_then(|caller| caller.user.as_ref());
    login.map_or_else(|| "anybody".to_owned(), ToString::to_string)
}

/// Describes a request that an operator sends as `user`. The requests of operators' tools are quoted, up to the end of
/// their first line. Those of other users aren't, since they may contain passwords.
pub(super) fn describe_request(user: &User, request: &[u8]) -> String {
    if !user.is_operator() {
        return format!("send a request as {user}");
    }
    let request = request.trim_ascii();
    let line = request[..request.len().min(QUOTED_BYTES_MAX)].split(|byte| *byte == b'\n').next().unwrap_or_default();
    let rest = if line.len() < request.len() { " …" } else { "" };
    format!("send a request as {user}: {}{rest}", String::from_utf8_lossy(line))
}

pub(super) fn message(RecordedChange { time_us, epoch, node, user, what }: RecordedChange) -> pb::Change {
    pb::Change { time_us, node_id: node, user, change: what, epoch, ..pb::Change::default() }
}

#[cfg(test)]
mod tests {
    use replicator_tls::{Role, Subject};

    use super::*;

    #[test]
    fn only_the_first_line_of_a_tools_request_is_quoted() {
        let described =
            |user: &str, request: &str| describe_request(&user.to_owned().try_into().unwrap(), request.as_bytes());
        assert_eq!(described("account:operator:x", "secret"), "send a request as account:operator:x");
        assert_eq!(described("operator:x", "\nhead\ndata"), "send a request as operator:x: head …");
        assert!(described("operator:x", &"a".repeat(5_000)).len() < 800);
    }

    #[test]
    fn operators_are_named_as_in_their_certificates() {
        let called_by = |caller| {
            let mut request = Request::new(());
            request.extensions_mut().insert(ConnectionOrigin::new(caller, None, None));
            operator(&request)
        };
        let (name, cluster) = ("ann".to_owned(), "shop".to_owned());
        let ann = Subject { name, role: Some(Role::Operator), cluster, until_s: 0 };
        assert_eq!([Caller::Known(ann), Caller::Anybody].map(called_by), ["ann", "anybody"]);
    }
}
