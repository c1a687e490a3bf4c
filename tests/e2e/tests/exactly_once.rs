//! Tests exactly-once execution through `Execute` and `ExecuteStream`: whatever a client repeats or loses, a request is
//! executed at most once, and all answers to it are equal. `sessions.rs` tests each rule separately.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::Bytes;
use replicator_client::{
    CallChannel, ErrorReason as Reason,
    proto::{
        ExecuteRequest, ExecuteResponse, ExecuteStreamRequest, NodeState, StatusResponse,
        execute_result::Result as Executed, replicator_service_client::ReplicatorServiceClient,
    },
};
use replicator_tests::{Cluster, Requests as _, module, reason, request, scenario, wait_until, within};
use tonic::Code;

type Node = ReplicatorServiceClient<CallChannel>;

/// The gRPC method that sends a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExecuteMethod {
    Execute,
    ExecuteStream,
}

const METHODS: [ExecuteMethod; 2] = [ExecuteMethod::Execute, ExecuteMethod::ExecuteStream];
/// Prevents ticks of the session clock, so that the log has only the test's requests.
const NO_TICKS: [&str; 4] = ["--tick-ms", "600000", "--session-ttl-ms", "1800000"];
const PATIENCE: Duration = Duration::from_secs(20);

/// A refusal, in the same form for both methods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Refused(Code, Option<Reason>);

impl ExecuteMethod {
    /// Sends a request, and returns its outcome. An error means a broken connection.
    async fn send(self, node: &mut Node, message: ExecuteRequest) -> Result<Result<ExecuteResponse, Refused>> {
        let sequence = message.sequence;
        match self {
            Self::Execute => match node.execute(within(PATIENCE, message)).await {
                Ok(answer) => Ok(Ok(answer.into_inner())),
                Err(status) if reason(&status).is_some() => Ok(Err(Refused(status.code(), reason(&status)))),
                Err(status) => Err(status.into()),
            },
            Self::ExecuteStream => {
                let batch = ExecuteStreamRequest { requests: vec![message] };
                let mut results = node.execute_stream(tokio_stream::iter([batch])).await?.into_inner();
                let answered = tokio::time::timeout(PATIENCE, results.message()).await.context("no result came")?;
                let result = answered?.and_then(|mut message| message.results.pop()).context("the stream ended")?;
                ensure!(result.sequence == sequence, "the result is of another request: {result:?}");
                match result.result {
                    Some(Executed::Response(answer)) => Ok(Ok(answer)),
                    Some(Executed::Error(error)) => Ok(Err(Refused(Code::from_i32(error.code), Some(error.reason())))),
                    None => bail!("a result without a result"),
                }
            }
        }
    }

    /// Repeats a request until its outcome is known, as every client must.
    async fn send_until_known(
        self,
        node: &mut Node,
        message: ExecuteRequest,
    ) -> Result<Result<ExecuteResponse, Refused>> {
        wait_until("the request has its outcome", async || match self.send(node, message.clone()).await? {
            Err(Refused(Code::Unavailable, why)) => bail!("not yet: {why:?}"),
            outcome => Ok(outcome),
        })
        .await
    }

    /// Like [`Self::send_until_known`], for a request that must not be refused.
    async fn execute(self, node: &mut Node, message: ExecuteRequest) -> Result<ExecuteResponse> {
        let outcome = self.send_until_known(node, message.clone()).await?;
        outcome.map_err(|refused| anyhow!("{message:?} was refused: {refused:?}"))
    }
}

/// The parts that are equal in all answers to a request.
fn stored(answer: &ExecuteResponse) -> (Bytes, u64, u64, u64) {
    (answer.response.clone(), answer.log_index, answer.epoch, answer.state_digest)
}

/// A separate connection to a node, which is closed when the client is dropped.
async fn connect(cluster: &Cluster, index: usize) -> Result<Node> {
    Ok(ReplicatorServiceClient::new(cluster.channel(index).await?))
}

/// Sends a request to the primary, and kills the client when the request is in the primary's log. The followers are
/// paused meanwhile, so that no other log has it. Returns the primary, and whether it has logged the request: it
/// logs nothing after its lease has ended.
async fn kill_client_after_proposal(
    cluster: &mut Cluster,
    method: ExecuteMethod,
    message: ExecuteRequest,
) -> Result<(usize, bool)> {
    let primary = cluster.wait_primary().await?;
    let mut node = connect(cluster, primary).await?;
    let before = cluster.wait_answers(primary).await?.last_log_index;
    for follower in cluster.others(primary) {
        cluster[follower].pause()?;
    }
    let client = tokio::spawn(async move { method.send(&mut node, message).await });
    let is_logged = |status: &StatusResponse| status.state() == NodeState::Primary && status.last_log_index > before;
    let is_decided = |status: &StatusResponse| is_logged(status) || !status.refusal.is_empty();
    let status = cluster.wait_status(primary, "logs the request, or notices that it is alone", is_decided).await?;
    client.abort();
    let answer = client.await;
    ensure!(!matches!(answer, Ok(Ok(Ok(_)))), "it was answered without a majority: {answer:?}");
    Ok((primary, is_logged(&status) && answer.is_err()))
}

#[test]
fn request_retried_at_another_node_after_a_crash_is_executed_once() {
    scenario(async |s| {
        let mut cluster = s.cluster_with(3, &module("counter"), &NO_TICKS).await?;
        let mut total = 0;
        for (retry_through, primary_dies) in [
            (ExecuteMethod::Execute, false),
            (ExecuteMethod::ExecuteStream, false),
            (ExecuteMethod::Execute, true),
            (ExecuteMethod::ExecuteStream, true),
        ] {
            let (mut untested, mut misses) = (METHODS.to_vec(), 0);
            while let Some(sent_through) = untested.pop() {
                let session = cluster.node(0).await?.session(0).await?;
                let message = request(&session, 1, "add x 1");
                let (primary, was_logged) =
                    kill_client_after_proposal(&mut cluster, sent_through, message.clone()).await?;
                if !was_logged {
                    misses += 1;
                    ensure!(misses < 10, "the primary never logs a request from {sent_through:?}");
                    untested.push(sent_through);
                }
                // The only log with the request is lost with the primary, so the repeated request is executed.
                if primary_dies {
                    cluster.kill(&[primary])?;
                }
                for follower in cluster.others(primary) {
                    cluster[follower].resume()?;
                }
                total += 1;
                let elsewhere = cluster.others(primary)[0];
                let answer = retry_through.execute(&mut connect(&cluster, elsewhere).await?, message.clone()).await?;
                ensure!(answer.response == total.to_string(), "{answer:?} is number {total}");
                if primary_dies {
                    cluster.restart(primary).await?;
                }
                // From now on every node gives the same answer through both methods.
                for index in 0..3 {
                    for method in METHODS {
                        let again = method.execute(&mut connect(&cluster, index).await?, message.clone()).await?;
                        ensure!(stored(&again) == stored(&answer), "{again:?} after {answer:?}");
                    }
                }
            }
        }
        cluster.expect_counter("x", total).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn sequence_errors_are_equal_at_every_node_and_have_no_effect() {
    scenario(async |s| {
        let cluster = s.cluster(3, &module("counter")).await?;
        let mut node = cluster.node(0).await?;
        let session = cluster.node(0).await?.session(0).await?;
        for sequence in 1..=4 {
            ExecuteMethod::ExecuteStream.execute(&mut node, request(&session, sequence, "add x 1")).await?;
        }
        let acked = ExecuteRequest { acked_below: 3, ..request(&session, 5, "add x 1") };
        let fifth = ExecuteMethod::Execute.execute(&mut node, acked.clone()).await?;
        let cases = [
            (request(&session, 7, "add x 1000"), Refused(Code::FailedPrecondition, Some(Reason::SequenceGap))),
            (request(&session, u64::MAX, "add x 1000"), Refused(Code::FailedPrecondition, Some(Reason::SequenceGap))),
            (request(&session, 4, "add x 1000"), Refused(Code::InvalidArgument, Some(Reason::SequenceReused))),
            (request(&session, 5, "add x 1 "), Refused(Code::InvalidArgument, Some(Reason::SequenceReused))),
            (request(&session, 2, "add x 1"), Refused(Code::OutOfRange, Some(Reason::SequenceStale))),
            (request(&session, 1, "add x 1000"), Refused(Code::OutOfRange, Some(Reason::SequenceStale))),
        ];
        for index in 0..3 {
            let mut node = cluster.node(index).await?;
            for method in METHODS {
                for (message, expected) in &cases {
                    let told = method.send_until_known(&mut node, message.clone()).await?;
                    ensure!(told.as_ref().err() == Some(expected), "{message:?} through {method:?} came to {told:?}");
                }
                let again = method.execute(&mut node, acked.clone()).await?;
                ensure!(stored(&again) == stored(&fifth), "{again:?} after {fifth:?}");
            }
        }
        cluster.expect_counter("x", 5).await?;
        // The session continues normally.
        let sixth = ExecuteMethod::ExecuteStream.execute(&mut node, request(&session, 6, "add x 1")).await?;
        ensure!(sixth.response == "6", "{sixth:?}");
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn retry_after_session_expiry_is_never_executed() {
    scenario(async |s| {
        let mut cluster =
            s.cluster_with(3, &module("counter"), &["--tick-ms", "300", "--session-ttl-ms", "1000"]).await?;
        let mut node = cluster.node(0).await?;
        // On a busy machine, a session may expire before its first request.
        let session = wait_until("a request is executed", async || {
            let session = cluster.node(0).await?.session(0).await?;
            node.execute(request(&session, 1, "add x 1")).await?;
            Ok(session)
        })
        .await?;
        wait_until("the session expires everywhere", async || {
            for index in 0..3 {
                let sessions = cluster.status(index).await?.sessions;
                ensure!(sessions == 0, "{sessions} sessions are open");
            }
            Ok(())
        })
        .await?;
        let executed = cluster.counter_at(0, "x").await?;
        let expired = Refused(Code::NotFound, Some(Reason::SessionExpired));
        for round in 0..2 {
            for index in 0..3 {
                let mut node = connect(&cluster, index).await?;
                for method in METHODS {
                    // Sequence number 1 was answered, 2 was never used, and 9 is out of order.
                    for sequence in [1, 2, 9] {
                        let told = method.send_until_known(&mut node, request(&session, sequence, "add x 1")).await?;
                        ensure!(
                            told.as_ref().err() == Some(&expired),
                            "{sequence} through {method:?} came to {told:?}"
                        );
                    }
                }
            }
            if round == 0 {
                // The same holds after a failover.
                let primary = cluster.wait_primary().await?;
                cluster.kill(&[primary])?;
                cluster.wait_primary_among(&cluster.others(primary)).await?;
                cluster.restart(primary).await?;
                cluster.wait_all_serve().await?;
            }
        }
        cluster.expect_counter("x", executed).await?;
        cluster.verify().await?;
        Ok(())
    });
}

#[test]
#[ignore = "a further case: make test-all"]
fn concurrent_copies_of_a_request_through_all_interfaces_execute_once() {
    scenario(async |s| {
        const REQUESTS: u64 = 100;
        let cluster = s.cluster(3, &module("counter")).await?;
        let session = cluster.node(0).await?.session(0).await?;
        let mut nodes = Vec::new();
        for index in 0..3 {
            nodes.push((index, cluster.node(index).await?));
        }
        for sequence in 1..=REQUESTS {
            let mut copies = Vec::new();
            for method in METHODS {
                for (index, node) in &nodes {
                    let (mut node, index) = (node.clone(), *index);
                    let message = request(&session, sequence, "add x 1");
                    copies.push(tokio::spawn(async move { (index, method, method.send(&mut node, message).await) }));
                }
            }
            let mut first = None;
            for copy in copies {
                let (index, method, answer) = copy.await?;
                let answer = match answer {
                    Ok(Ok(answer)) => answer,
                    Ok(Err(Refused(Code::Unavailable, _))) => {
                        method.execute(&mut nodes[index].1, request(&session, sequence, "add x 1")).await?
                    }
                    failure => bail!("{sequence} has failed: {failure:?}"),
                };
                ensure!(answer.response == sequence.to_string(), "{answer:?} is the answer to {sequence}");
                ensure!(
                    answer.node_id == cluster[index].name,
                    "{} answered for {}",
                    answer.node_id,
                    cluster[index].name
                );
                let first = first.get_or_insert_with(|| stored(&answer));
                ensure!(*first == stored(&answer), "{first:?} at one, {answer:?} at another");
            }
        }
        cluster.expect_counter("x", REQUESTS).await?;
        cluster.verify().await?;
        Ok(())
    });
}
