//! `replicator query`: reads the state without changing it.

use std::{
    path::PathBuf,
    pin::pin,
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow};
use bytes::Bytes;
use clap::{Args, ValueEnum};
use futures::{StreamExt as _, stream};
use replicator_client::{
    Answer, CallChannel, Client, Consistency, Error, Lineage, LiveQuery, LogIndex, SavedSession, Sequence, Session,
    SessionId,
};
use replicator_proto::replicator::v1::{
    self as pb, admin_service_client::AdminServiceClient, replicator_service_client::ReplicatorServiceClient,
};
use replicator_types::User;
use tokio::sync::mpsc;
use tonic::{Code, Request, Status};

use super::{
    AnswerArgs,
    input::{Input, Line, RequestArgs},
    print::{self, Printer},
    session_file, vote,
};
use crate::{Failure, output, replay::parse_user, snapshot::online::choose, status::find_nodes};

/// Polling interval of `--watch` with `--user`.
const POLL_PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct QueryArgs {
    #[command(flatten)]
    request: RequestArgs,
    /// How up to date the answer must be. Default: linearizable, or session if --min-log-index or --session is given
    #[arg(long, value_enum)]
    consistency: Option<ConsistencyArg>,
    /// Wait until the replica has applied this log index, for example that of your last write
    #[arg(long, value_name = "INDEX")]
    min_log_index: Option<u64>,
    /// Query in the session that `replicator call --session FILE` has saved in this file. The answer includes the
    /// session's own writes
    #[arg(long, value_name = "FILE")]
    session: Option<PathBuf>,
    /// Ask only this node, given by its name or client address
    #[arg(long, value_name = "NODE", conflicts_with = "vote")]
    node: Option<String>,
    /// Ask as this user, such as account:ann or certificate:shop#ann, to see what the user sees. Only for operators
    #[arg(long, value_name = "USER", value_parser = parse_user, conflicts_with_all = ["vote", "consistency", "min_log_index", "session"])]
    user: Option<User>,
    /// Print the answer again whenever it has changed, until Ctrl-C. With --user, changes are noticed within a second
    #[arg(long, conflicts_with_all = ["vote", "stdin", "consistency", "min_log_index", "session", "node"])]
    watch: bool,
    #[command(flatten)]
    answer: AnswerArgs,
}

/// How up to date an answer must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ConsistencyArg {
    /// Includes every write that was acknowledged before the query
    Linearizable,
    /// Includes everything up to a log index, such as that of your last write
    Session,
    /// Includes what the node has applied so far, which may lack recent writes
    Local,
}

impl QueryArgs {
    /// Returns the consistency level that the flags select.
    fn consistency(&self) -> Result<Consistency, Failure> {
        let has_seen = self.min_log_index.is_some() || self.session.is_some();
        match self.consistency {
            None | Some(ConsistencyArg::Session) if has_seen => Ok(Consistency::Session),
            Some(ConsistencyArg::Session) => Err(Failure::Usage(
                "--consistency session needs to know what you have seen: give --min-log-index, or --session".into(),
            )),
            Some(_) if self.min_log_index.is_some() => {
                Err(Failure::Usage("--min-log-index is for --consistency session".into()))
            }
            Some(ConsistencyArg::Local) => Ok(Consistency::Local),
            None | Some(ConsistencyArg::Linearizable) => Ok(Consistency::Linearizable),
        }
    }
}

pub(crate) async fn run(args: QueryArgs) -> Result<(), Failure> {
    super::timeout::explain(&args.answer.cluster.clone(), send(args).await).await
}

async fn send(args: QueryArgs) -> Result<(), Failure> {
    let consistency = args.consistency()?;
    let QueryArgs { request, min_log_index, session, node, user, answer, watch, .. } = args;
    let read =
        |path: &PathBuf| session_file::read(path)?.with_context(|| format!("{} holds no session", path.display()));
    let saved = session.as_ref().map(read).transpose()?.map(|kept| kept.session);
    let (client, input, mut printer) = answer.open(&request).await?;
    if let Input::One(request) = &input
        && watch
    {
        return match user {
            Some(user) => poll_as_user(&client, &user, request, &mut printer).await,
            None => print_changes(client.watch(request.clone(), None), &mut printer).await,
        };
    }
    let seen = LogIndex(min_log_index.unwrap_or_default());
    let target = match (node, user) {
        (node, Some(user)) => QueryTarget::as_user(&client, node.as_deref(), user).await?,
        (Some(node), None) => {
            let address = address(&client, node).await?;
            let least = saved.as_ref().map_or(seen, |saved| seen.max(saved.log_index));
            let query = pb::QueryRequest {
                request: Bytes::new(),
                consistency: consistency.into(),
                min_log_index: if consistency == Consistency::Session { least.0 } else { 0 },
                session_id: saved.as_ref().map(|saved| Bytes::copy_from_slice(&saved.id.0)).unwrap_or_default(),
                lineage: saved.as_ref().map_or(0, |saved| saved.lineage.0),
            };
            QueryTarget::Node { service: client.node(&address).await?, address, query, deadline: client.deadline() }
        }
        (None, None) => QueryTarget::Cluster { session: seen_up_to(&client, saved, seen), client, consistency },
    };
    match input {
        Input::One(request) if answer.vote => {
            let QueryTarget::Cluster { client, session, consistency } = target else {
                unreachable!("clap takes no --node")
            };
            let vote = client.query_vote(request, consistency, session.as_ref()).await?;
            vote::print_vote(&mut printer, &vote, |answer| (&answer.response, print::answer_json(answer)))
        }
        Input::One(request) => {
            let answer = target.ask(request).await?;
            if let Some(refused) = printer.find_method_error(&answer.response) {
                return Err(refused);
            }
            Ok(printer.print_answer(None, &answer.response, print::answer_json(&answer))?)
        }
        Input::Lines(input) => query_lines(&target, input, request.window(), printer).await,
    }
}

/// Prints each result of a live query, which the node pushes whenever the result changes.
async fn print_changes(mut answers: LiveQuery, printer: &mut Printer) -> Result<(), Failure> {
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(answer) => printer.print_answer(None, &answer.response, print::answer_json(&answer))?,
            // Keep watching: the query may succeed on another node, or after the state has changed.
            Err(error @ (Error::Unavailable { .. } | Error::ModuleTrapped { .. })) => {
                output::print_remark(printer.format, &error.to_string());
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Polls a query as `user`, and prints the result whenever it changes. Live queries can't impersonate another user.
async fn poll_as_user(client: &Client, user: &User, request: &Bytes, printer: &mut Printer) -> Result<(), Failure> {
    let (mut ticks, mut target, mut printed) = (tokio::time::interval(POLL_PERIOD), None, None);
    loop {
        ticks.tick().await;
        let asked = match &target {
            Some(target) => target,
            None => target.insert(QueryTarget::as_user(client, None, user.clone()).await?),
        };
        match asked.ask(request.clone()).await {
            Ok(answer) if printed.as_ref() == Some(&answer.response) => {}
            Ok(answer) => {
                printer.print_answer(None, &answer.response, print::answer_json(&answer))?;
                printed = Some(answer.response);
            }
            Err(error @ (Error::Unavailable { .. } | Error::ModuleTrapped { .. })) => {
                output::print_remark(printer.format, &error.to_string());
                target = None;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Raises the client's minimum log index for session-consistent queries to `seen`, and resumes the `saved` session if
/// there is one.
fn seen_up_to(client: &Client, saved: Option<SavedSession>, seen: LogIndex) -> Option<Session> {
    let asked_as = saved.is_some();
    let nobody = SavedSession {
        id: SessionId([0; 16]),
        lineage: Lineage(0),
        next_sequence: Sequence(1),
        ttl: Duration::ZERO,
        window: 1,
        log_index: seen,
        request_bytes_max: 0,
    };
    let mut saved = saved.unwrap_or(nobody);
    saved.log_index = saved.log_index.max(seen);
    // Resuming a session, even a dummy, sends nothing but raises the client's minimum log index.
    let session = Session::resume(client, saved);
    asked_as.then_some(session)
}

/// Returns the address of a node, which is given by its name or address.
async fn address(client: &Client, node: String) -> Result<String, Failure> {
    if node.contains(':') {
        return Ok(node);
    }
    let known = find_nodes(client, None).await?;
    let found = known.iter().find_map(|one| match &one.status {
        Ok(status) if status.node_id == node => Some(one.endpoint.clone()),
        Ok(status) => status.members.iter().find(|m| m.node_id == node).map(|m| m.client_address.clone()),
        Err(_) => None,
    });
    let unknown = || anyhow!("no node that responds knows of a node {node:?}; `replicator status` lists them");
    Ok(found.ok_or_else(unknown)?)
}

/// Where queries are sent.
enum QueryTarget {
    /// Any available node, with retries.
    Cluster { client: Client, session: Option<Session>, consistency: Consistency },
    /// Only this node, without retries.
    Node { service: ReplicatorServiceClient<CallChannel>, address: String, query: pb::QueryRequest, deadline: Duration },
    /// Only this node, as another user.
    AsUser { admin: AdminServiceClient<CallChannel>, address: String, user: User, deadline: Duration },
}

impl QueryTarget {
    /// Connects to the node named `node`, or else to any replica, to send queries as `user`.
    async fn as_user(client: &Client, node: Option<&str>, user: User) -> Result<Self, Failure> {
        let nodes = find_nodes(client, node).await?;
        let address = choose(&nodes, node)?.to_owned();
        Ok(Self::AsUser { admin: client.admin(&address).await?, address, user, deadline: client.deadline() })
    }

    async fn ask(&self, request: Bytes) -> Result<Answer, Error> {
        match self {
            Self::Cluster { client, session, consistency } => {
                client.query(request, *consistency, session.as_ref()).await
            }
            Self::Node { service, address, query, deadline } => {
                let began = Instant::now();
                let mut message = Request::new(pb::QueryRequest { request, ..query.clone() });
                message.set_timeout(*deadline);
                let answer = service.clone().query(message).await;
                Ok(answer.map_err(|status| call_error(status, began, address))?.into_inner().into())
            }
            Self::AsUser { admin, address, user, deadline } => {
                let began = Instant::now();
                let mut message = Request::new(pb::QueryAsRequest { user: user.to_string(), request });
                message.set_timeout(*deadline);
                let answer = admin.clone().query_as(message).await;
                let pb::QueryAsResponse { response, log_index, node_id } =
                    answer.map_err(|status| call_error(status, began, address))?.into_inner();
                Ok(Answer { response, log_index: LogIndex(log_index), node_id })
            }
        }
    }
}

/// Converts the error of a call to the node at `address`, which began at `began`.
fn call_error(status: Status, began: Instant, address: &str) -> Error {
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => Error::Unavailable {
            waited: began.elapsed(),
            attempts: 1,
            endpoints: address.to_owned(),
            cause: Box::new(status),
        },
        _ => Error::Rpc(Box::new(status)),
    }
}

/// Sends each line as a query. A failed query is reported and doesn't stop later lines, unless no node is available.
async fn query_lines(
    target: &QueryTarget,
    mut input: mpsc::Receiver<Line>,
    window: usize,
    mut printer: Printer,
) -> Result<(), Failure> {
    let asked = stream::poll_fn(|context| input.poll_recv(context)).map(|line: Line| async move {
        let (line, request) = line?;
        anyhow::Ok((line, target.ask(request).await))
    });
    let mut answers = pin!(asked.buffered(window));
    while let Some(answer) = answers.next().await {
        match answer {
            Ok((line, Ok(answer))) => {
                printer.print_answer(Some(line), &answer.response, print::answer_json(&answer))?
            }
            Ok((line, Err(error @ Error::Unavailable { .. }))) => return Err(printer.error_at_line(line, error.into())),
            Ok((line, Err(error))) => printer.print_failure(line, &error.into())?,
            // An error ends the input, so the loop ends after it.
            Err(error) => printer.print_input_error(&error),
        }
    }
    printer.check_all_answered()
}
