//! Executes requests as another user (`--user`). They have no session to deduplicate them, so they are never retried.

use bytes::Bytes;
use futures::{StreamExt as _, stream::FuturesOrdered};
use replicator_client::Client;
use replicator_proto::replicator::v1 as pb;
use replicator_types::User;
use serde_json::{Value, json};
use tonic::{Request, Status};

use super::{input::Input, print::Printer};
use crate::{Failure, failure::error_json, snapshot::online::choose, status::find_nodes};

/// Executes the requests of `input`, `window` of them at a time, and prints their responses in order.
pub(super) async fn execute(
    client: &Client,
    user: &User,
    input: Input,
    window: usize,
    printer: &mut Printer,
) -> Result<(), Failure> {
    let nodes = find_nodes(client, None).await?;
    let admin = client.admin(choose(&nodes, None)?).await?;
    let send = async |line: u64, request: Bytes| {
        let mut message = Request::new(pb::ExecuteAsRequest { user: user.to_string(), request });
        message.set_timeout(client.deadline());
        (line, admin.clone().execute_as(message).await.map(tonic::Response::into_inner))
    };
    let mut lines = match input {
        Input::Lines(lines) => lines,
        Input::One(request) => {
            let done = send(1, request).await.1?;
            return match printer.find_method_error(&done.response) {
                Some(refused) => Err(refused),
                None => Ok(printer.print_answer(None, &done.response, execution_json(&done))?),
            };
        }
    };
    let (mut in_flight, mut is_open, mut stopped) = (FuturesOrdered::new(), true, None);
    while is_open || !in_flight.is_empty() {
        tokio::select! {
            biased;
            Some((line, outcome)) = in_flight.next() => match outcome {
                Ok::<pb::ExecuteAsResponse, _>(done) => printer.print_answer(Some(line), &done.response, execution_json(&done))?,
                Err(status) if stopped.is_some() || has_trapped(&status) => printer.print_failure(line, &status.into())?,
                Err(status) => {
                    let error = anyhow::Error::new(status).context("it may or may not have been executed");
                    (stopped, is_open) = (Some(printer.error_at_line(line, error)), false);
                }
            },
            line = lines.recv(), if is_open && in_flight.len() < window => match line {
                Some(Ok((line, request))) => in_flight.push_back(send(line, request)),
                Some(Err(error)) => printer.print_input_error(&error),
                None => is_open = false,
            },
        }
    }
    stopped.map_or_else(|| printer.check_all_answered(), Err)
}

fn has_trapped(status: &Status) -> bool {
    error_json(&status.clone().into())["reason"] == "MODULE_TRAPPED"
}

fn execution_json(done: &pb::ExecuteAsResponse) -> Value {
    json!({ "log_index": done.log_index, "node_id": done.node_id })
}
