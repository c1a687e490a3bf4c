//! Sends an operator's calls to the tables of a running cluster, and moves to another node if one fails.

use std::time::{Duration, Instant};

use bytes::Bytes;
use replicator_client::Client;
use replicator_offline::check::{LONG_SQL_OPERATOR, SQL_OPERATOR};
use replicator_proto::replicator::v1::{self as pb, ErrorReason};
use serde_json::Value;
use tonic::{Code, Request, Status};

use super::protocol::{Call, Migrations, Refusal, ResultSet, check_has_tables, read_answer};
use crate::{ClusterArgs, Failure, module::nodes::Admin, snapshot::online::choose, status::find_nodes};

/// How long one attempt may take. The module's fuel normally ends it long before.
const CALL_MAX: Duration = Duration::from_secs(10 * 60);
/// For how long after its first attempt a call is tried again.
const RETRY_MAX: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Size from which a request may fill a thin line for seconds.
const LARGE_REQUEST_BYTES: usize = 64 << 10;

/// The context of an error after which a request may have been executed.
#[derive(Debug, thiserror::Error)]
#[error("the change may or may not have been made, as its answer was lost")]
pub(crate) struct OutcomeUnknown;

/// The tables of a running cluster. Each call returns the module's answer and its log index, or an error that may be a
/// [`Refusal`] or [`OutcomeUnknown`].
pub(crate) struct LiveTables {
    client: Client,
    /// Name of the only node to use, if the operator has chosen one.
    node: Option<String>,
    /// The connection that has worked last.
    admin: Option<Admin>,
    /// Whether a connection has broken during a large request. Its pings may have waited too long behind the request.
    is_line_thin: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CallKind {
    Query,
    /// A request that must not be executed twice.
    Request,
    /// A request whose repetition has no effect.
    IdempotentRequest,
}

impl LiveTables {
    /// Fails if the cluster's module has no tables.
    pub(crate) async fn connect(cluster: &ClusterArgs, node: Option<&str>) -> Result<Self, Failure> {
        let client = cluster.client()?;
        check_has_tables(&client.describe_application().await?)?;
        let mut tables = Self { client, node: node.map(str::to_owned), admin: None, is_line_thin: false };
        tables.admin().await?;
        Ok(tables)
    }

    pub(crate) async fn query(&mut self, request: Bytes) -> anyhow::Result<(Value, u64)> {
        self.call(CallKind::Query, SQL_OPERATOR, request).await
    }

    /// Asks for the migrations. If it `counts`, the module reads the rows that a backfill has yet to visit.
    pub(crate) async fn migrations(&mut self, counts: bool) -> anyhow::Result<(Migrations, u64)> {
        let (answer, log_index) = self.query(Call::Migrations { counts }.encode()).await?;
        Ok((serde_json::from_value(answer)?, log_index))
    }

    /// Executes a request that the module recognises if it is repeated.
    pub(crate) async fn execute_idempotent(&mut self, request: Bytes) -> anyhow::Result<(Value, u64)> {
        self.call(CallKind::IdempotentRequest, SQL_OPERATOR, request).await
    }

    /// Executes a call, with the fuel of a long request or of an ordinary one.
    pub(crate) async fn execute(&mut self, call: &Call, is_long: bool) -> anyhow::Result<(Value, u64)> {
        let kind = if matches!(call, Call::Sql { .. }) { CallKind::Request } else { CallKind::IdempotentRequest };
        self.call(kind, if is_long { LONG_SQL_OPERATOR } else { SQL_OPERATOR }, call.encode()).await
    }

    /// Returns the texts that a query finds.
    pub(crate) async fn texts(&mut self, sql: &str, parameters: &[&str]) -> anyhow::Result<Vec<String>> {
        let parameters = parameters.iter().map(|text| Value::from(*text)).collect();
        let call = Call::Sql { sql: sql.to_owned(), parameters, limit: None, refuse_losses: false };
        let result: ResultSet = serde_json::from_value(self.query(call.encode()).await?.0)?;
        Ok(result.rows.iter().flatten().filter_map(|text| Some(text.as_str()?.to_owned())).collect())
    }

    async fn admin(&mut self) -> anyhow::Result<Admin> {
        if let Some(admin) = &self.admin {
            return Ok(admin.clone());
        }
        let nodes = find_nodes(&self.client, self.node.as_deref()).await;
        let endpoint = choose(&nodes, self.node.as_deref())?;
        let admin = match self.is_line_thin {
            true => self.client.admin_for_uploads(endpoint).await?,
            false => self.client.admin(endpoint).await?,
        };
        Ok(self.admin.insert(admin).clone())
    }

    async fn call(&mut self, kind: CallKind, user: &str, request: Bytes) -> anyhow::Result<(Value, u64)> {
        let (end, mut is_unknown) = (Instant::now() + RETRY_MAX, false);
        loop {
            let (error, may_retry) = match self.admin().await {
                Err(error) => (error, true),
                Ok(admin) => match attempt(admin, kind, user, request.clone()).await {
                    Ok((answer, log_index)) => return Ok((read_answer(&answer)?, log_index)),
                    Err(status) if reason(&status) == Some(ErrorReason::ModuleTrapped) => {
                        return Err(Refusal::of_trap(status.message()).into());
                    }
                    Err(status) => {
                        self.is_line_thin |= reason(&status).is_none() && request.len() >= LARGE_REQUEST_BYTES;
                        is_unknown |= kind != CallKind::Query && is_answer_lost(&status);
                        let may_retry = is_transient(&status) && !(is_unknown && kind == CallKind::Request);
                        (status.into(), may_retry)
                    }
                },
            };
            if !may_retry || Instant::now() > end {
                return Err(if is_unknown { error.context(OutcomeUnknown) } else { error });
            }
            self.admin = None;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

async fn attempt(mut admin: Admin, kind: CallKind, user: &str, request: Bytes) -> Result<(Bytes, u64), Status> {
    fn timed<T>(message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(CALL_MAX);
        request
    }
    let user = user.to_owned();
    if kind == CallKind::Query {
        let answer = admin.query_as(timed(pb::QueryAsRequest { user, request })).await?.into_inner();
        return Ok((answer.response, answer.log_index));
    }
    let answer = admin.execute_as(timed(pb::ExecuteAsRequest { user, request })).await?.into_inner();
    Ok((answer.response, answer.log_index))
}

pub(super) fn reason(status: &Status) -> Option<ErrorReason> {
    pb::Error::of(status).map(|error| error.reason())
}

/// Whether the node may have passed a request on before the call failed.
fn is_answer_lost(status: &Status) -> bool {
    use Code::{Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};
    match reason(status) {
        Some(reason) => matches!(reason, ErrorReason::OutcomeUnknown | ErrorReason::NodeHalted),
        None => matches!(status.code(), Cancelled | DeadlineExceeded | Internal | Unavailable | Unknown),
    }
}

/// Whether another attempt, maybe at another node, can succeed.
fn is_transient(status: &Status) -> bool {
    is_answer_lost(status) || matches!(reason(status), Some(ErrorReason::NotReady | ErrorReason::Overloaded))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_by_the_node_proves_that_nothing_was_executed() {
        let of = |reason: ErrorReason| {
            Status::from(pb::Error { reason: reason.into(), code: Code::Unavailable.into(), ..pb::Error::default() })
        };
        for (status, expected) in [
            (Status::unknown("connection reset"), (true, true)),
            (of(ErrorReason::OutcomeUnknown), (true, true)),
            (of(ErrorReason::NotReady), (false, true)),
            (of(ErrorReason::RequestTooLarge), (false, false)),
            (Status::permission_denied("for operators"), (false, false)),
        ] {
            assert_eq!((is_answer_lost(&status), is_transient(&status)), expected, "{status}");
        }
    }
}
