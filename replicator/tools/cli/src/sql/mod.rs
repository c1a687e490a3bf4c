//! `replicator sql`: answers an operator's SQL from the tables of a module, or changes them.
//!
//! The module itself runs the SQL, for a user that only operators can act as (`docs/reference/guest-abi.md`). Nodes
//! see ordinary queries and requests.

pub(crate) mod live;
mod print;
pub(crate) mod protocol;
pub(crate) mod steps;
pub(crate) mod writer;

use std::io::{self, IsTerminal as _, Read as _};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use clap::Args;
use replicator_machine::{QueryOutcome, precompile};
use replicator_offline::{OfflineError, Replay, check::SQL_OPERATOR, client_response};
use replicator_proto::replicator::v1::ErrorReason;
use replicator_terminal::decode;
use replicator_types::User;
use serde_json::{Number, Value, json};

use self::{
    live::{LiveTables, OutcomeUnknown},
    protocol::{Call, Refusal, ResultSet, check_has_tables, read_answer},
    writer::{Effort, TableWriter, WriteArgs},
};
use crate::{
    ClusterArgs, Failure,
    confirmation::Unconfirmed,
    export::{RowFormat, RowWriter, StateArgs},
    failure::{LostResponse, join_messages},
    output::{self, Format},
};

#[derive(Debug, Args)]
#[command(
    mut_arg("endpoints", |arg| arg.required(false).required_unless_present("from")),
    after_help = "A running node answers beside its other work, so writes don't wait. A backup or an earlier state is rebuilt on this computer.
Several statements are one transaction, and the rows of the last one that has columns are printed.

Examples:
  replicator sql --tables
  replicator sql 'select country, count(*) from customers group by 1'
  replicator sql 'select * from orders where customer = ?' --param 7 --format csv > orders.csv
  replicator sql 'select count(*) from orders' --at '2026-12-22 14:00'
  replicator sql --write < correction.sql
  replicator sql --write --in-steps 'update orders set cents = price * 100'"
)]
pub struct SqlArgs {
    /// The statements, in SQLite's dialect. Default: standard input
    sql: Option<String>,
    /// The value of the next `?`: a number if it is written plainly, such as 7 or -1.5, and otherwise text, such as 007
    #[arg(long = "param", value_name = "VALUE", allow_hyphen_values = true)]
    parameters: Vec<String>,
    /// Show the tables, views and indexes, and the applied migrations
    #[arg(long, conflicts_with_all = ["sql", "parameters", "write", "limit", "format", "semicolons"])]
    tables: bool,
    /// Allow changes. They are replicated, and `replicator log changes` lists them
    #[arg(long, conflicts_with_all = ["from", "moment"])]
    write: bool,
    /// Run one update or delete in many requests, so that others don't wait. They see it half done meanwhile
    #[arg(long, requires = "write", conflicts_with = "max_pause")]
    in_steps: bool,
    /// Go on with an interrupted --in-steps. Without a statement: wait for the migrations that run in steps
    #[arg(long, requires = "write", conflicts_with = "max_pause")]
    resume: bool,
    #[command(flatten)]
    writing: WriteArgs,
    /// Print at most this many rows
    #[arg(long, value_name = "N")]
    limit: Option<u32>,
    /// Print the rows as `replicator export` does, instead of a table
    #[arg(long, value_enum)]
    format: Option<RowFormat>,
    /// Print CSV for Excel in countries with a decimal comma: with semicolons between the cells
    #[arg(long)]
    semicolons: bool,
    #[command(flatten)]
    state: StateArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(args: SqlArgs) -> Result<(), Failure> {
    if args.tables {
        let (mut schema, log_index) = args.send(Call::Tables {}).await?;
        let text = print::schema(&serde_json::from_value(schema.clone())?);
        schema["log_index"] = log_index.into();
        return args.cluster.print(schema, || text);
    }
    let parameters = args.parameters.iter().map(|text| plain_number(text).unwrap_or_else(|| text.as_str().into()));
    let format = args.format.or(args.semicolons.then_some(RowFormat::Csv));
    let writer = format.map(|format| RowWriter::new(format, args.semicolons)).transpose()?;
    let (result, log_index) =
        args.run(parameters.collect()).await.map_err(|failure| add_advice(failure, args.in_steps || args.resume))?;
    args.print(result, writer, log_index)
}

impl SqlArgs {
    async fn run(&self, parameters: Vec<Value>) -> Result<(ResultSet, u64), Failure> {
        if !self.in_steps && !self.resume {
            let sql = self.text()?;
            let call = Call::Sql { sql: sql.clone(), parameters, limit: self.limit, refuse_losses: false };
            if self.format.is_some() || self.semicolons {
                return self.send_for_file(call, &sql).await;
            }
            let (result, log_index) = self.send(call).await?;
            return Ok((serde_json::from_value(result)?, log_index));
        }
        let mut writer = TableWriter::connect(&self.cluster, self.state.node(), &self.writing).await?;
        let (changes, log_index) = match self.in_steps || self.sql.is_some() {
            true => writer.run_in_steps(Some(self.text()?), &parameters, self.resume).await?,
            false => writer.finish_migrations(|_| true).await?,
        };
        Ok((ResultSet { changes, ..ResultSet::default() }, log_index))
    }

    /// Returns the statements, from the command line or from standard input.
    fn text(&self) -> Result<String, Failure> {
        let text = match self.sql.as_deref() {
            None if io::stdin().is_terminal() => String::new(),
            None | Some("-") => {
                let mut bytes = Vec::new();
                io::stdin().read_to_end(&mut bytes).context("can't read standard input")?;
                decode(&bytes).context("can't read the SQL")?.into_owned()
            }
            Some(text) => text.to_owned(),
        };
        match text.trim().is_empty() {
            true => Err(Failure::Usage("give SQL in quotes or on standard input, or --tables".into())),
            false => Ok(text),
        }
    }

    /// Runs `call` on the live or rebuilt state. Returns the module's response, and the log index of that state.
    async fn send(&self, call: Call) -> Result<(Value, u64), Failure> {
        let request = call.encode();
        if !self.state.is_live() {
            let (answer, moment) = self.state.rebuild(&self.cluster, move |mut it| query(&mut it, &request)).await?;
            return Ok((answer, moment["log_index"].as_u64().unwrap_or_default()));
        }
        if self.write {
            let mut writer = TableWriter::connect(&self.cluster, self.state.node(), &self.writing).await?;
            let answer = writer.execute(call, Effort::Unknown).await?;
            if writer.has_unfinished {
                writer.print_unfinished().await;
            }
            return Ok(answer);
        }
        Ok(LiveTables::connect(&self.cluster, self.state.node()).await?.query(request).await?)
    }

    /// Like [`Self::send`], but also finds the declared types of the result's columns, which CSV and JSON lines need.
    async fn send_for_file(&self, call: Call, sql: &str) -> Result<(ResultSet, u64), Failure> {
        let describe = Call::Tables {}.encode();
        let (schema, (answer, log_index)) = if self.state.is_live() {
            let (schema, _) = LiveTables::connect(&self.cluster, self.state.node()).await?.query(describe).await?;
            (schema, self.send(call).await?)
        } else {
            let ask = move |mut it: Replay<'_>| Ok((query(&mut it, &describe)?, query(&mut it, &call.encode())?));
            let ((schema, answer), moment) = self.state.rebuild(&self.cluster, ask).await?;
            (schema, (answer, moment["log_index"].as_u64().unwrap_or_default()))
        };
        let result: ResultSet = serde_json::from_value(answer)?;
        let types = print::declared_types(&serde_json::from_value(schema)?, sql, &result.columns)?;
        Ok((ResultSet { types, ..result }, log_index))
    }

    fn print(&self, result: ResultSet, writer: Option<RowWriter>, log_index: u64) -> Result<(), Failure> {
        let (output, is_cut, rows) = (self.cluster.format(), result.is_cut, result.rows.len());
        let changed = self.write.then(|| print::changes(result.changes, log_index));
        match writer {
            Some(writer) => {
                print::rows(result, writer, output)?;
                changed.inspect(|changed| output::print_remark(output, changed));
            }
            None if output == Format::Json => {
                let mut json = json!(result);
                json["log_index"] = log_index.into();
                return Ok(output::print_large_json(&json)?);
            }
            None => {
                let text = print::table(&result) + &changed.unwrap_or_default();
                output::print_text(if text.is_empty() { "no statement returns rows" } else { &text })?;
            }
        }
        if is_cut {
            output::print_remark(output, &format!("only the first {} are shown", output::count(rows, "row")));
        }
        Ok(())
    }
}

/// Parses `text` as a number only if it round-trips exactly. None for `007` or `1.50`.
pub(crate) fn plain_number(text: &str) -> Option<Value> {
    let number = text.parse::<i64>().ok().map(Number::from).or_else(|| Number::from_f64(text.parse().ok()?))?;
    (number.to_string() == text).then(|| number.into())
}

/// Runs an operator's SQL query on a locally rebuilt state.
fn query(replay: &mut Replay<'_>, request: &Bytes) -> Result<Value, Failure> {
    let hash = replay.machine().active_module().ok_or(OfflineError::Empty)?;
    let module = replay.modules().module(&hash).ok_or(OfflineError::NoModule(hash))?;
    check_has_tables(&precompile(&module)?.interface()?)?;
    let user = User::try_from(SQL_OPERATOR.to_owned())?;
    match replay.machine().query_as(Some(&user), None, request).map_err(OfflineError::Query)? {
        QueryOutcome::Answered { result, .. } => {
            Ok(read_answer(client_response(&result).map_err(|trap| Refusal::of_trap(&trap.to_string()))?)?)
        }
        QueryOutcome::Refused(refusal) => Err(anyhow!("{refusal}").into()),
    }
}

/// Appends advice for the operator to known SQL failures. SQL that `is_stepwise` is a single statement, so it can't
/// begin with a pragma.
fn add_advice(failure: Failure, is_stepwise: bool) -> Failure {
    let Failure::Failed(error) = failure else { return failure };
    let advice = match error.downcast_ref() {
        _ if error.is::<OutcomeUnknown>() => "Look at the data before you repeat it",
        _ if error.is::<Unconfirmed>() && !is_stepwise => "To rebuild a table, begin with `pragma foreign_keys = off`",
        Some(Refusal::Sql(message)) if message.contains("read-only") => "Give --write to change a running cluster",
        Some(Refusal::OutOfFuel) => {
            "Do less at once, or raise the limit: `replicator limits --query-fuel`, or `--apply-fuel` for --write"
        }
        Some(Refusal::AnswerTooLarge) => {
            "Ask for less, for example with --limit. `replicator export` writes tables of any size"
        }
        _ if error.downcast_ref().and_then(live::reason) == Some(ErrorReason::RequestTooLarge) => {
            "`replicator import` takes a file of `insert` statements of any size"
        }
        _ => return Failure::Failed(error),
    };
    let message = format!("{}. {advice}", join_messages(&error).trim_end_matches('.'));
    Failure::Failed(if error.is::<OutcomeUnknown>() { LostResponse(message).into() } else { anyhow!(message) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameter_is_a_number_only_if_nothing_is_lost() {
        let numbers = ["7", "-1.5", "9223372036854775807", "2.0"].map(plain_number);
        assert_eq!(numbers, [json!(7), json!(-1.5), json!(i64::MAX), json!(2.0)].map(Some));
        for text in ["007", "1.50", "+41", "1e5", "9223372036854775808", "inf", "NaN", "null", "", " 7"] {
            assert_eq!(plain_number(text), None, "{text}");
        }
    }
}
