//! Builds the audit records of operators' calls and their outcomes ([`replicator_node::Changes`]).

use replicator_environment::ConnectionOrigin;
use replicator_node::{BegunCall, CallKind, Node, OperatorCall};
use replicator_proto::replicator::v1::{self as pb, ErrorReason};
use replicator_storage::ChangeList;
use replicator_tls::Caller;
use replicator_types::{LogIndex, User};
use serde_json::Value;
use tonic::{Code, Request, Status, codegen::http::header::AUTHORIZATION};

use crate::users::AdmittedCaller;

/// Maximum number of bytes that an audit record quotes from a request or an error.
const QUOTED_BYTES_MAX: usize = 700;

/// The audit record of an operator's change in progress. Dropping it leaves the outcome unknown, because the change may
/// still happen after the caller disconnects.
pub(super) struct OperatorChange {
    begun: BegunCall,
    /// True if the module's error messages may be recorded. They can echo parts of the request.
    is_quoted: bool,
}

impl OperatorChange {
    pub(super) async fn begin(node: &Node, call: OperatorCall) -> Self {
        Self { is_quoted: call.list == ChangeList::Tools, begun: node.changes.clone().begin(call).await }
    }

    /// Replaces the record's description, once more details are known.
    pub(super) fn describe(&self, what: String) {
        self.begun.describe(what);
    }

    /// Durably records `result` as the outcome, unless it is an ambiguous error ([`Self::check`]), and returns it.
    pub(super) async fn end<T>(self, result: Result<T, impl Into<Status>>) -> Result<T, Status> {
        let (change, value) = self.check(result).await?;
        change.begun.end(Ok(()), None).await;
        Ok(value)
    }

    /// Passes a successful `step` through. A definite failure is recorded as the outcome. An error after which the
    /// change may still have happened leaves the outcome unknown.
    pub(super) async fn check<T>(self, step: Result<T, impl Into<Status>>) -> Result<(Self, T), Status> {
        let status: Status = match step {
            Ok(value) => return Ok((self, value)),
            Err(error) => error.into(),
        };
        let why = match pb::Error::of(&status).map(|error| error.reason()) {
            Some(ErrorReason::OutcomeUnknown | ErrorReason::NodeHalted) => return Err(status),
            _ if status.code() == Code::Internal => return Err(status),
            Some(ErrorReason::ModuleTrapped) if !self.is_quoted => "the module trapped",
            _ => status.message(),
        };
        self.begun.end(Err(quote(why.as_bytes())), None).await;
        Err(status)
    }

    /// Like [`Self::end`], for a request to the module. A response that begins with `{"error":` or `{"invalid":` is
    /// recorded as a refusal.
    pub(super) async fn end_request(
        self,
        executed: Result<pb::ExecuteResponse, Status>,
    ) -> Result<pb::ExecuteResponse, Status> {
        let (change, executed) = self.check(executed).await?;
        let refusals = [&br#"{"error":"#[..], br#"{"invalid":"#];
        let result = match refusals.into_iter().find_map(|start| executed.response.strip_prefix(start)) {
            Some(why) if change.is_quoted => Err(quote(why.strip_suffix(b"}").unwrap_or(why))),
            Some(_) => Err(String::new()),
            None => Ok(()),
        };
        change.begun.end(result, Some(LogIndex(executed.log_index))).await;
        Ok(executed)
    }
}

/// Describes an operator's call for the audit `list`. `what` begins with a verb, and must contain no user data.
pub(super) fn call<T>(request: &Request<T>, list: ChangeList, what: impl Into<String>) -> OperatorCall {
    let connection = request.extensions().get::<ConnectionOrigin>().map_or(0, |origin| origin.number);
    let (operator, what) = (operator(request), what.into());
    OperatorCall { list, operator, connection, kind: CallKind::Attempt, what, data: String::new() }
}

/// Describes a call as `verb` followed by `user`. Unless `user` is an operator, the name is stored as erasable data, so
/// an erasure leaves only its prefix, such as `account:`.
pub(super) fn call_about<T>(request: &Request<T>, list: ChangeList, verb: &str, user: &User) -> OperatorCall {
    let name = user.as_str();
    let kept = if user.is_operator() { name.len() } else { name.find(':').map_or(0, |colon| colon + 1) };
    OperatorCall { data: name[kept..].to_owned(), ..call(request, list, format!("{verb} {}", &name[..kept])) }
}

/// Returns the caller's name from the certificate, token or login, or "operator" for a caller with only the secret.
fn operator<T>(request: &Request<T>) -> String {
    let authorization = request.metadata().get(AUTHORIZATION.as_str()).and_then(|given| given.to_str().ok());
    let caller = request.extensions().get::<ConnectionOrigin>().map(|origin| origin.caller(authorization));
    if let Some(Caller::Known(subject)) = caller.as_deref() {
        return subject.name.clone();
    }
    let login = request.extensions().get::<AdmittedCaller>().and_then(|caller| caller.user.as_ref());
    login.map_or_else(|| "operator".to_owned(), ToString::to_string)
}

/// Describes a request that an operator sends as `user`. If `user` is an operator, as for operators' tools, the
/// request's first line is quoted. Other users' requests may contain passwords, and aren't quoted.
pub(super) fn request_as(request: &Request<pb::ExecuteAsRequest>, user: &User) -> OperatorCall {
    let ordinary = CallKind::Request { user: user.to_string() };
    if !user.is_operator() {
        return OperatorCall { kind: ordinary, ..call_about(request, ChangeList::Requests, "send a request as", user) };
    }
    let text = request.get_ref().request.trim_ascii();
    let (verb, kind, data) = match import_step(text) {
        Some(upload @ CallKind::Upload { .. }) => ("import data", upload, String::new()),
        Some(import) => ("import data", import, quote(text)),
        None if text.starts_with(br#"{"$"#) => ("send a request", CallKind::Statement, quote(text)),
        None => ("send a request", ordinary, quote(text)),
    };
    OperatorCall { kind, data, ..call(request, ChangeList::Tools, format!("{verb} as {user}: ")) }
}

/// Classifies `request` as an upload or an import, with the import's id (docs/reference/guest-abi.md). `None` for other
/// requests.
fn import_step(request: &[u8]) -> Option<CallKind> {
    let start = request.strip_prefix(br#"{""#)?;
    let name = ["$stage", "$import_step", "$import_file", "$import_rows"]
        .into_iter()
        .find(|name| start.starts_with(name.as_bytes()))?;
    let head: Value = serde_json::from_slice(request.split(|byte| *byte == b'\n').next()?).ok()?;
    let id = head[name]["id"].as_str().filter(|id| (1..=64).contains(&id.len()))?.to_owned();
    Some(if matches!(name, "$stage" | "$import_step") { CallKind::Upload { id } } else { CallKind::Import { id } })
}

fn quote(text: &[u8]) -> String {
    let line = text[..text.len().min(QUOTED_BYTES_MAX)].split(|byte| *byte == b'\n').next().unwrap_or_default();
    let rest = if line.len() < text.len() { " …" } else { "" };
    format!("{}{rest}", String::from_utf8_lossy(line))
}

#[cfg(test)]
mod tests {
    use replicator_tls::{Role, Subject};

    use super::*;

    #[test]
    fn only_the_first_line_of_a_tools_request_is_quoted() {
        let described = |user: &str, request: &str| {
            let request = Request::new(pb::ExecuteAsRequest { user: user.into(), request: request.to_owned().into() });
            let call = request_as(&request, &user.to_owned().try_into().unwrap());
            call.what + &call.data
        };
        assert_eq!(described("operator:x", "{\"$stage\":{\"id\":\"7\"}}\nrows"), "import data as operator:x: ");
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
        assert_eq!([Caller::Known(ann), Caller::Anybody].map(called_by), ["ann", "operator"]);
    }
}
