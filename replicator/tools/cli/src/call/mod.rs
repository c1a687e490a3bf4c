//! `replicator call`: executes requests exactly once. `replicator query` is for reads.

mod as_user;
mod caller;
pub(super) mod input;
mod lines;
pub(super) mod print;
pub(super) mod query;
mod session_file;
mod timeout;
mod vote;

use std::{path::PathBuf, time::Duration};

use bytes::Bytes;
use clap::Args;
use replicator_client::{Client, Error};
use replicator_types::User;

use self::{
    caller::Caller,
    input::{Input, RequestArgs},
    print::Printer,
};
use super::{
    ClusterArgs, Failure,
    output::{self, Format},
    replay::parse_user,
};

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  replicator call 'add apples 3'                        # one request, in a session of its own
  replicator call --session ~/.s 'add apples 3'         # in a saved session; after a crash, repeat it unchanged
  replicator call book --seat 1-1 --name ann            # a method of a service, followed by its arguments
  seq -f 'add apples %g' 1000 | replicator call --stdin # many requests, 64 in flight; in JSON for a service
  replicator call --hex 0aff --raw | xxd                # bytes in, bytes out
  replicator call --vote 'add apples 3'                 # compare what all replicas answer")]
pub struct CallArgs {
    #[command(flatten)]
    request: RequestArgs,
    /// Continue the session in this file, or save a new one there. The next call completes an interrupted one: if you
    /// repeat the same command, you get its result, and nothing is executed twice
    #[arg(long, value_name = "FILE")]
    session: Option<PathBuf>,
    /// How long a new session lives without requests, in seconds of log time. Default: the cluster's setting
    #[arg(long, value_name = "SECONDS", value_parser = output::seconds)]
    ttl: Option<Duration>,
    /// Send the request as this user, such as account:ann or certificate:shop#ann, to correct or import the user's data. It
    /// is sent once, without retries. Only for operators, whose names `replicator log changes` lists
    #[arg(long, value_name = "USER", value_parser = parse_user, conflicts_with_all = ["vote", "session", "ttl"])]
    user: Option<User>,
    #[command(flatten)]
    answer: AnswerArgs,
}

/// Which replicas answer, the timeout, and the output format.
#[derive(Debug, Args)]
struct AnswerArgs {
    /// How long to retry before giving up
    #[arg(long, value_name = "SECONDS", value_parser = output::seconds, default_value = "10")]
    deadline: Duration,
    /// Ask every replica, and compare their answers: the majority wins. Exit code 3 if no majority agrees
    #[arg(long, conflicts_with = "stdin")]
    vote: bool,
    /// Print the bytes of the response unchanged
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl AnswerArgs {
    /// Creates the client, the input and the printer.
    async fn open(&self, request: &RequestArgs) -> Result<(Client, Input, Printer), Failure> {
        let (format, raw) = (self.cluster.output.output, self.raw);
        if raw && (request.stdin || format == Format::Json) {
            return Err(Failure::Usage("--raw prints the bytes of one response: leave out --stdin and -o json".into()));
        }
        let client = self.cluster.client()?.with_deadline(self.deadline);
        let file = request.file_name();
        let method = request.method(&client).await?;
        let typed = method.is_some();
        let (input, is_service) = match method {
            Some(request) => (Input::One(request), true),
            None => request.open(&client).await?,
        };
        let printer = Printer {
            format,
            raw,
            typed,
            is_service,
            file,
            session: None,
            answered: 0,
            unanswered: 0,
            invalid_lines: None,
        };
        Ok((client, input, printer))
    }
}

pub(super) async fn run(args: CallArgs) -> Result<(), Failure> {
    timeout::explain(&args.answer.cluster.clone(), send(args).await).await
}

async fn send(args: CallArgs) -> Result<(), Failure> {
    let CallArgs { request, session, ttl, user, answer } = args;
    let (client, input, mut printer) = answer.open(&request).await?;
    if let Some(user) = user {
        return as_user::execute(&client, &user, input, request.window.unwrap_or(1) as usize, &mut printer).await;
    }
    let mut caller = Caller::open(&client, session.as_deref(), ttl, printer).await?;
    match input {
        Input::One(request) if answer.vote => execute_by_vote(&mut caller, request).await,
        Input::One(request) => execute_and_print(&mut caller, request).await,
        Input::Lines(input) => {
            lines::execute(&mut caller, input, request.window()).await?;
            caller.close().await;
            caller.printer.check_all_answered()
        }
    }
}

/// Executes one request and prints its response.
async fn execute_and_print(caller: &mut Caller, request: Bytes) -> Result<(), Failure> {
    if let Some((_, outcome)) = caller.begin(&request)? {
        let concluded = caller.print_outcome(outcome, true).await;
        caller.print_interrupted()?;
        return concluded;
    }
    let outcome = caller.session.execute(request).await;
    caller.print_outcome(outcome, false).await
}

/// Executes one request, collects every replica's response, and prints the majority's response.
async fn execute_by_vote(caller: &mut Caller, request: Bytes) -> Result<(), Failure> {
    let voted = match caller.begin(&request)? {
        // All replicas still store the outcome, so they can vote on it.
        Some((sequence, _)) => caller.session_at(sequence).execute_vote(request).await,
        None => caller.session.execute_vote(request).await,
    };
    let vote = match voted {
        Ok(vote) => vote,
        Err(error) => return caller.print_outcome(Err(error), false).await,
    };
    let told = vote::print_vote(&mut caller.printer, &vote, |done| (&done.response, print::execution_json(done)));
    caller.save_unanswered([])?;
    caller.print_interrupted()?;
    caller.close().await;
    told
}

/// Adds advice to the error of a request that has no response. `kept` is true if the session is saved in a file.
fn explain(error: Error, kept: bool) -> anyhow::Error {
    match error {
        Error::OutcomeUnknown { .. } if kept => anyhow::Error::new(error).context(
            "no node responded in time, so this may or may not have been executed; give the same command again to find out: it has \
             the same number, and is executed once",
        ),
        Error::OutcomeUnknown { .. } => anyhow::Error::new(error).context(
            "no node responded in time, so this may or may not have been executed; with --session FILE you could ask again",
        ),
        Error::ModuleTrapped { log_index, .. } => {
            anyhow::Error::new(error).context(format!("executed at log index {log_index}"))
        }
        error => error.into(),
    }
}

/// Whether `error` means that the sequence number is used up, as after a response: the request trapped, its outcome is
/// no longer stored, or another request had the number.
const fn is_outcome(error: &Error) -> bool {
    matches!(error, Error::ModuleTrapped { .. } | Error::SequenceStale { .. } | Error::SequenceReused { .. })
}
