//! Sends an operator's SQL calls to a running cluster, with retries and failover.

use std::time::{Duration, Instant};

use bytes::Bytes;
use replicator_client::Client;
use replicator_offline::check::{LONG_SQL_OPERATOR, SQL_OPERATOR};
use replicator_proto::replicator::v1::{self as pb, ErrorReason};
use serde_json::Value;
use tonic::{Request, Status};

use super::protocol::{Call, Migrations, Refusal, ResultSet, check_has_tables, read_answer};
use crate::{
    ClusterArgs, Failure, failure::is_outcome_unknown, module::nodes::Admin, snapshot::online::choose,
    status::find_nodes,
};

/// Timeout of one SQL RPC. The module's fuel limit normally ends the call long before.
const CALL_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How long after its first attempt a SQL call may be retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Size from which a request may saturate a low-bandwidth link for seconds.
const LARGE_REQUEST_BYTES: usize = 64 << 10;

/// Error context for a request that may or may not have been executed.
#[derive(Debug, thiserror::Error)]
#[error("the change may or may not have been made, as its answer was lost")]
pub(crate) struct OutcomeUnknown;

/// A client for the SQL tables of a running cluster. Each call returns the module's response and its log index, or an
/// error that may be a [`Refusal`] or [`OutcomeUnknown`].
pub(crate) struct LiveTables {
    client: Client,
    /// Name of the only node to use, if the operator has chosen one.
    node: Option<String>,
    /// The cached connection. Dropped before each retry.
    admin: Option<Admin>,
    /// True once a connection broke during a large request, perhaps because keepalive pings queued behind it. Later
    /// connections use the longer keepalive timeout of uploads.
    has_low_bandwidth: bool,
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
        let mut tables = Self { client, node: node.map(str::to_owned), admin: None, has_low_bandwidth: false };
        tables.admin().await?;
        Ok(tables)
    }

    pub(crate) async fn query(&mut self, request: Bytes) -> anyhow::Result<(Value, u64)> {
        self.call(CallKind::Query, SQL_OPERATOR, request).await
    }

    /// Queries the status of the migrations. If `counts` is true, the module also counts the rows left to backfill.
    pub(crate) async fn migrations(&mut self, counts: bool) -> anyhow::Result<(Migrations, u64)> {
        let (answer, log_index) = self.query(Call::Migrations { counts }.encode()).await?;
        Ok((serde_json::from_value(answer)?, log_index))
    }

    /// Executes a request that the module deduplicates, so that it can be retried safely.
    pub(crate) async fn execute_idempotent(&mut self, request: Bytes) -> anyhow::Result<(Value, u64)> {
        self.call(CallKind::IdempotentRequest, SQL_OPERATOR, request).await
    }

    /// Executes `call` as a replicated request. `is_long` selects the higher fuel limit for long requests.
    pub(crate) async fn execute(&mut self, call: &Call, is_long: bool) -> anyhow::Result<(Value, u64)> {
        let kind = if matches!(call, Call::Sql { .. }) { CallKind::Request } else { CallKind::IdempotentRequest };
        self.call(kind, if is_long { LONG_SQL_OPERATOR } else { SQL_OPERATOR }, call.encode()).await
    }

    /// Runs a SQL query, and returns all text values of its result, row by row.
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
        let nodes = find_nodes(&self.client, self.node.as_deref()).await?;
        let endpoint = choose(&nodes, self.node.as_deref())?;
        let admin = match self.has_low_bandwidth {
            true => self.client.admin_for_uploads(endpoint).await?,
            false => self.client.admin(endpoint).await?,
        };
        Ok(self.admin.insert(admin).clone())
    }

    async fn call(&mut self, kind: CallKind, user: &str, request: Bytes) -> anyhow::Result<(Value, u64)> {
        let (end, mut is_unknown) = (Instant::now() + RETRY_TIMEOUT, false);
        loop {
            let (error, may_retry) = match self.admin().await {
                Err(error) => (error, true),
                Ok(admin) => match attempt(admin, kind, user, request.clone()).await {
                    Ok((answer, log_index)) => return Ok((read_answer(&answer)?, log_index)),
                    Err(status) if reason(&status) == Some(ErrorReason::ModuleTrapped) => {
                        return Err(Refusal::of_trap(status.message()).into());
                    }
                    Err(status) => {
                        self.has_low_bandwidth |= reason(&status).is_none() && request.len() >= LARGE_REQUEST_BYTES;
                        is_unknown |= kind != CallKind::Query && is_outcome_unknown(&status);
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
        request.set_timeout(CALL_TIMEOUT);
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

/// Whether another attempt, maybe at another node, can succeed.
fn is_transient(status: &Status) -> bool {
    is_outcome_unknown(status) || matches!(reason(status), Some(ErrorReason::NotReady | ErrorReason::Overloaded))
}

#[cfg(test)]
mod tests {
    use tonic::Code;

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
            assert_eq!((is_outcome_unknown(&status), is_transient(&status)), expected, "{status}");
        }
    }
}
