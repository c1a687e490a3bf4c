//! Writes to the tables of a running cluster, and first warns the operator of data loss or a long pause.
//!
//! The module rejects a request that deletes rows of other tables, and the host aborts a request that runs out of fuel.
//! Neither has an effect, so the command can report the losses, or measure the pause locally, and then retry.
//!
//! The module reports such losses before its last checks, and doesn't report the rows that an import replaces. So a
//! request is rehearsed on a local copy of the state before the operator is asked, and a rejection precedes the question.

use std::{
    mem,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::bail;
use bytes::Bytes;
use clap::Args;
use replicator_offline::{OfflineError, Replay, check::LONG_SQL_OPERATOR, client_response};
use replicator_types::User;
use serde_json::Value;

use super::{
    live::LiveTables,
    protocol::{Call, Migrations, Refusal, read_answer},
};
use crate::{
    ClusterArgs, Failure,
    confirmation::{Question, confirm_loss},
    export::StateArgs,
    module::losses::announce_pause,
    output,
};

/// The error for a module whose SDK lacks a part of the protocol for writes.
pub(super) const OUTDATED_SDK: &str = "the module's SDK is too old for this program to change its tables: rebuild the \
                                       module with this program or its SDK, and activate it";

#[derive(Debug, Default, Args)]
pub(crate) struct WriteArgs {
    /// Go on without asking if rows are lost by --replace, foreign keys or triggers
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Try the change on this computer first, and refuse it if other requests would wait for longer
    #[arg(long, value_name = "SECONDS", value_parser = output::seconds)]
    pub(crate) max_pause: Option<Duration>,
}

/// The expected cost of a write, which determines its fuel limit and whether it is timed locally first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effort {
    /// A single request, within the ordinary limit of fuel.
    Request,
    /// One of many requests, each within the ordinary limit of fuel.
    Step,
    /// A request of unknown cost. If it exceeds the ordinary fuel limit, it is timed locally and retried as a long
    /// request.
    Unknown,
    /// The request that commits a stepwise import. It gets the long fuel limit, but at most reads the rows again.
    Conclusion,
}

impl Effort {
    /// Whether the write has no fallback to smaller requests if it is too long.
    const fn is_indivisible(self) -> bool {
        matches!(self, Self::Unknown | Self::Conclusion)
    }
}

/// The cluster's state couldn't be rebuilt locally, for this reason, so a request's outcome is unknown.
#[derive(Debug, thiserror::Error)]
#[error("can't try it on this computer: {0}")]
struct NotRehearsed(String);

pub(crate) struct TableWriter<'a> {
    pub(crate) cluster: &'a ClusterArgs,
    pub(crate) args: &'a WriteArgs,
    pub(crate) tables: LiveTables,
    /// Whether a stepwise statement, such as a backfill, was unfinished when the command began.
    pub(super) has_unfinished: bool,
    refuses_losses: bool,
    /// Descriptions of the rows that an import will replace, for [`Self::confirm_import`].
    pub(crate) unconfirmed_losses: Vec<String>,
    /// The data losses that the module has reported and the operator has accepted, one per line.
    pub(crate) named_losses: String,
}

impl<'a> TableWriter<'a> {
    /// Fails if the module has no tables, or if its SDK is too old to write to them.
    pub(crate) async fn connect(
        cluster: &'a ClusterArgs,
        node: Option<&str>,
        args: &'a WriteArgs,
    ) -> Result<Self, Failure> {
        let mut tables = LiveTables::connect(cluster, node).await?;
        let migrations = check_sdk(tables.migrations(false).await.map(|(migrations, _)| migrations))?;
        let has_unfinished = migrations.unfinished_notes().next().is_some();
        Ok(Self {
            cluster,
            args,
            tables,
            has_unfinished,
            refuses_losses: true,
            unconfirmed_losses: Vec::new(),
            named_losses: String::new(),
        })
    }

    /// Executes `call`, and retries it after confirming data loss or timing a long request. Returns the module's
    /// response and its log index.
    pub(crate) async fn execute(&mut self, mut call: Call, effort: Effort) -> anyhow::Result<(Value, u64)> {
        let mut is_rehearsed = effort.is_indivisible() && self.args.max_pause.is_some();
        loop {
            call.refuse_losses(self.refuses_losses);
            let executed = async {
                if is_rehearsed {
                    let pause = self.rehearse(Vec::new(), call.encode(), self.args.max_pause).await?;
                    announce_pause(self.cluster.format(), pause, self.args.max_pause)?;
                }
                self.tables.execute(&call, is_rehearsed || effort == Effort::Conclusion).await
            };
            let executed = executed.await;
            match executed.as_ref().err().and_then(anyhow::Error::downcast_ref) {
                Some(Refusal::Losses(message)) if self.refuses_losses => {
                    let further = if effort == Effort::Step { " in the next step, and perhaps more later" } else { "" };
                    let losses = format!("{message}{further}");
                    call.refuse_losses(false);
                    self.confirm(&losses, [], &call, effort).await?;
                    (self.refuses_losses, self.named_losses) = (false, losses);
                }
                Some(Refusal::OutOfFuel) if effort == Effort::Unknown && !is_rehearsed => is_rehearsed = true,
                _ => return executed,
            }
        }
    }

    /// Executes the step `call(rows)`. Halves `rows` and retries while the step runs out of fuel.
    pub(crate) async fn step(&mut self, rows: &mut u32, call: impl Fn(u32) -> Call) -> anyhow::Result<(Value, u64)> {
        loop {
            match self.execute(call(*rows), Effort::Step).await {
                Err(error) if *rows > 1 && error.downcast_ref() == Some(&Refusal::OutOfFuel) => *rows /= 2,
                executed => return executed,
            }
        }
    }

    /// Fails unless the operator accepts the unconfirmed losses of the import `call`, whose data the `staging` requests
    /// upload. Sends no request to the cluster.
    pub(crate) async fn confirm_import(
        &mut self,
        staging: impl Iterator<Item = Bytes>,
        call: &Call,
        effort: Effort,
    ) -> anyhow::Result<()> {
        let losses = mem::take(&mut self.unconfirmed_losses).join("\n");
        if losses.is_empty() { Ok(()) } else { self.confirm(&losses, staging, call, effort).await }
    }

    /// Prints the `loss` that `call` causes, and fails unless the operator accepts it. Before a question, rehearses
    /// `staging` and `call`, and fails with the rejection that would follow the answer.
    async fn confirm(
        &self,
        loss: &str,
        staging: impl IntoIterator<Item = Bytes>,
        call: &Call,
        effort: Effort,
    ) -> anyhow::Result<()> {
        if !self.args.yes {
            let max_pause = self.args.max_pause.filter(|_| effort.is_indivisible());
            if let Err(error) = self.rehearse(Vec::from_iter(staging), call.encode(), max_pause).await {
                let is_too_large = matches!(error.downcast_ref(), Some(Refusal::OutOfFuel | Refusal::OutOfMemory(_)));
                let may_succeed =
                    is_too_large && !effort.is_indivisible() || error.is::<NotRehearsed>() && max_pause.is_none();
                if !may_succeed {
                    return Err(error);
                }
            }
        }
        Ok(confirm_loss(self.cluster.format(), loss, self.args.yes, &Question::GO_ON)?)
    }

    /// Executes `staging` and then `request` on a local copy of the state, and returns how long `request` took. Fails if
    /// the module rejects any of them, or once `request` exceeds `max_pause`.
    async fn rehearse(
        &self,
        staging: Vec<Bytes>,
        request: Bytes,
        max_pause: Option<Duration>,
    ) -> anyhow::Result<Duration> {
        output::print_remark(self.cluster.format(), "trying the change on this computer first");
        let (begins, has_begun) = tokio::sync::oneshot::channel();
        let run = move |mut replay: Replay<'_>| {
            let user = User::try_from(LONG_SQL_OPERATOR.to_owned())?;
            replay.machine().skip_time(UNIX_EPOCH.elapsed().map_or(0, |now| now.as_micros() as i64));
            let mut execute = |request: &Bytes| {
                let result = replay.machine().try_request(&user, request).map_err(OfflineError::Query)?;
                let answer = client_response(&result).map_err(|trap| Refusal::of_trap(&trap.to_string()));
                Ok::<_, Failure>(answer.and_then(read_answer))
            };
            for chunk in staging {
                if let Err(refusal) = execute(&chunk)? {
                    return Ok(Err(refusal));
                }
            }
            let _ = begins.send(());
            let began = Instant::now();
            Ok(execute(&request)?.map(|_| began.elapsed()))
        };
        let too_long = async {
            tokio::time::sleep(has_begun.await.ok().and(max_pause)?).await;
            Some(())
        };
        let state = StateArgs::default();
        let rehearsed = tokio::select! {
            rehearsed = state.rebuild(self.cluster, run) => rehearsed,
            Some(()) = too_long => bail!("the service would pause for more than --max-pause"),
        };
        let (pause, _) = rehearsed.map_err(|failure| NotRehearsed(failure.message()))?;
        Ok(pause?)
    }
}

/// Returns the response to `$migrations`, unless it shows an SDK that would ignore safeguards such as `refuse_losses`.
/// Such an SDK rejects the query, or reports no `timer`.
fn check_sdk(response: anyhow::Result<Migrations>) -> anyhow::Result<Migrations> {
    match response {
        Ok(migrations) if migrations.timer.is_some() => Ok(migrations),
        Err(error) if !matches!(error.downcast_ref(), Some(Refusal::Sql(_))) => Err(error),
        _ => bail!(OUTDATED_SDK),
    }
}

/// Returns a unique id by which the module deduplicates the retries of one command.
pub(crate) fn new_id() -> String {
    let now_ns = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    format!("{now_ns:x}-{:x}", std::process::id())
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;

    #[test]
    fn module_with_an_outdated_sdk_must_be_rebuilt_before_a_write() {
        let error = |response| check_sdk(response).err().map(|error| error.to_string());
        let migrations = |json| Ok(serde_json::from_str(json).unwrap());
        assert_eq!(error(migrations(r#"{"timer": {"visited": 0, "changes": 0}}"#)), None);
        assert_eq!(error(migrations("{}")).as_deref(), Some(OUTDATED_SDK));
        assert_eq!(error(Err(Refusal::Sql("unknown variant".into()).into())).as_deref(), Some(OUTDATED_SDK));
        assert_eq!(error(Err(anyhow!("no node responds"))).as_deref(), Some("no node responds"));
    }
}
