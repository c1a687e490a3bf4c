//! One node of the fake cluster, as a gRPC service.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
};

use futures::Stream;
use replicator_client::proto::{
    self as pb, replicator_service_server as server, subscribe_response::Item, watch_response,
};
use tokio::time::Instant;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{
    Fault, Health, LINEAGE, State, TRAP, Table, error, status,
    streams::{Executions, Queries},
    wait_until,
};

#[derive(Debug, Clone)]
pub(super) struct Node {
    pub(super) name: usize,
    pub(super) state: Arc<Mutex<State>>,
}

impl Node {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// When a call that arrives now is answered.
    pub(super) fn answer_time(&self) -> Instant {
        Instant::now() + self.state().delay
    }

    /// Serves a call, or behaves as the script demands.
    async fn serve<T>(&self, mut execute: impl FnMut(&mut State) -> Result<T, Status>) -> Result<Response<T>, Status> {
        let fault = self.state().fault(self.name);
        if matches!(fault, Some(Fault::ExecutesThenBroken | Fault::ExecutesThenSilent)) {
            let _ = execute(&mut self.state());
        }
        match fault {
            Some(Fault::NotReady { primary }) => {
                Err(status(&error(Code::Unavailable, pb::ErrorReason::NotReady, 0), primary))
            }
            Some(Fault::Broken | Fault::ExecutesThenBroken) => Err(Status::unavailable("connection reset")),
            Some(Fault::Silent | Fault::ExecutesThenSilent) => {
                let _open = Arc::clone(&self.state().silent_calls);
                std::future::pending().await
            }
            _ => {
                let answer = execute(&mut self.state());
                wait_until(self.answer_time()).await;
                answer.map(Response::new)
            }
        }
    }
}

pub(super) type Outgoing<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl server::ReplicatorService for Node {
    type ExecuteStreamStream = Outgoing<pb::ExecuteStreamResponse>;
    type QueryStreamStream = Outgoing<pb::QueryStreamResponse>;
    type SubscribeStream = Outgoing<pb::SubscribeResponse>;
    type WatchStream = Outgoing<pb::WatchResponse>;

    async fn open_session(
        &self,
        request: Request<pb::OpenSessionRequest>,
    ) -> Result<Response<pb::OpenSessionResponse>, Status> {
        let ttl_ms = request.into_inner().ttl_ms;
        self.serve(|state| {
            let session_id = vec![state.sessions.len() as u8 + 1; 16];
            state.sessions.insert(session_id.clone(), Table::default());
            let session_id = session_id.into();
            Ok(pb::OpenSessionResponse {
                session_id,
                ttl_ms,
                window: 16,
                lineage: LINEAGE,
                log_index: 5,
                request_bytes_max: 1 << 20,
                ..Default::default()
            })
        })
        .await
    }

    async fn close_session(
        &self,
        request: Request<pb::CloseSessionRequest>,
    ) -> Result<Response<pb::CloseSessionResponse>, Status> {
        let session_id = request.into_inner().session_id;
        self.serve(|state| {
            state.sessions.remove(&session_id[..]);
            Ok(pb::CloseSessionResponse { log_index: 1 })
        })
        .await
    }

    async fn keep_alive(&self, _: Request<pb::KeepAliveRequest>) -> Result<Response<pb::KeepAliveResponse>, Status> {
        self.serve(|_| Ok(pb::KeepAliveResponse { log_index: 1, ..Default::default() })).await
    }

    async fn execute(&self, request: Request<pb::ExecuteRequest>) -> Result<Response<pb::ExecuteResponse>, Status> {
        self.state().timeout = request.metadata().get("grpc-timeout").map(|value| value.to_str().unwrap().to_owned());
        let request = request.into_inner();
        self.serve(|state| state.execute(self.name, &request).map_err(|error| status(&error, None))).await
    }

    async fn execute_stream(
        &self,
        request: Request<Streaming<pb::ExecuteStreamRequest>>,
    ) -> Result<Response<Self::ExecuteStreamStream>, Status> {
        self.open_stream(Executions, request.into_inner())
    }

    async fn query_stream(
        &self,
        request: Request<Streaming<pb::QueryStreamRequest>>,
    ) -> Result<Response<Self::QueryStreamStream>, Status> {
        self.open_stream(Queries, request.into_inner())
    }

    async fn describe_application(
        &self,
        _: Request<pb::DescribeApplicationRequest>,
    ) -> Result<Response<pb::DescribeApplicationResponse>, Status> {
        let health = self.state().health.ok_or_else(|| Status::unimplemented("the fake has no modules"))?;
        let lineage = match health {
            Health::Serving => self.state().lineages.get(&self.name).copied().unwrap_or(LINEAGE),
            Health::CutOff => 0,
            Health::Frozen => std::future::pending().await,
        };
        Ok(Response::new(pb::DescribeApplicationResponse { lineage, ..Default::default() }))
    }

    async fn query(&self, request: Request<pb::QueryRequest>) -> Result<Response<pb::QueryResponse>, Status> {
        let request = request.into_inner();
        self.serve(|state| Ok(state.answer(self.name, &request))).await
    }

    async fn subscribe(
        &self,
        request: Request<pb::SubscribeRequest>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let after = request.into_inner().after;
        wait_until(self.answer_time()).await;
        let mut state = self.state();
        state.subscriptions.push((self.name, after));
        let fault = state.fault(self.name);
        if matches!(fault, Some(Fault::Broken)) {
            return Err(Status::unavailable("connection reset"));
        }
        if state.cursor_expired {
            return Err(status(&error(Code::OutOfRange, pb::ErrorReason::CursorExpired, 0), None));
        }
        let cursor = |&(log_index, ordinal): &(u64, u32)| pb::Cursor { lineage: LINEAGE, log_index, ordinal };
        let start = after.unwrap_or(cursor(&(1, 0)));
        let mut from = state.events.partition_point(|&event| event <= (start.log_index, start.ordinal));
        let mut messages = vec![Ok(Item::Progress(start))];
        let mut count = usize::MAX;
        if let Some(Fault::DoublesThenBreaks(sent)) = fault {
            from = from.saturating_sub(1);
            count = sent;
        }
        let cut = count < state.events.len() - from;
        for event in state.events.iter().skip(from).take(count) {
            if state.ephemerals {
                let payload = format!("before {}.{}", event.0, event.1).into();
                messages.push(Ok(Item::Ephemeral(pb::EphemeralPush { topic: "t".into(), payload })));
            }
            let payload = format!("{}.{}", event.0, event.1).into();
            messages.push(Ok(Item::Push(pb::Push { cursor: Some(cursor(event)), topic: "t".into(), payload })));
        }
        if cut {
            messages.push(Err(Status::unavailable("connection reset")));
        }
        let messages = messages.into_iter().map(|item| item.map(|item| pb::SubscribeResponse { item: Some(item) }));
        // Without a scripted fault the stream stays open.
        let stream = futures::StreamExt::chain(tokio_stream::iter(messages), futures::stream::pending());
        Ok(Response::new(Box::pin(stream)))
    }

    async fn watch(&self, request: Request<pb::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let query = request.into_inner().queries.remove(0);
        let mut state = self.state();
        state.known_tags.push(query.known_tag.to_vec());
        let count = match state.fault(self.name) {
            Some(Fault::Broken) => return Err(Status::unavailable("connection reset")),
            Some(Fault::BreaksAfter(count)) => Some(count),
            _ => None,
        };
        let next = state.results.iter().position(|result| result.as_bytes() == query.known_tag).map_or(0, |at| at + 1);
        let results = state.results.iter().enumerate().skip(next).take(count.unwrap_or(usize::MAX));
        let messages = results.map(|(at, result)| {
            let reply = if result.as_bytes().starts_with(TRAP) {
                watch_response::Result::Error(error(Code::Aborted, pb::ErrorReason::ModuleTrapped, 0))
            } else {
                let log_index = at as u64 + 1;
                let response = (*result).into();
                let response = pb::QueryResponse { response, log_index, lineage: LINEAGE, ..Default::default() };
                watch_response::Result::Response(response)
            };
            Ok(pb::WatchResponse { number: query.number, result: Some(reply), tag: (*result).into() })
        });
        let mut messages: Vec<_> = [Ok(pb::WatchResponse::default())].into_iter().chain(messages).collect();
        messages.extend(count.map(|_| Err(Status::unavailable("connection reset"))));
        let stream = futures::StreamExt::chain(tokio_stream::iter(messages), futures::stream::pending());
        Ok(Response::new(Box::pin(stream)))
    }
}
