//! Implements `ReplicatorService`, the gRPC API for an application's clients.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use replicator_calls::current_state;
use replicator_environment::ConnectionOrigin;
use replicator_machine::Command;
use replicator_node::{CallerId, Node, NodeError};
use replicator_proto::{
    VOTE_KEY,
    replicator::v1::{self as pb, replicator_service_server::ReplicatorService},
};
use replicator_types::{Seed, SessionId, User};
use tonic::{Request, Response, Status, Streaming, codegen::http::HeaderMap};

use super::{
    Audience, ResponseStream,
    anonymous::{self, AnonymousSessions},
    deadline, deadline_in, errors,
    http::{Application, caller_id},
    live,
    memory::memory_of,
    micros,
    modules::bytes_of,
    query, session,
    stream::{self, parse},
    subscribe,
    users::{AdmittedCaller, Subscriber, Users},
};

pub(super) struct ClientApi {
    pub(super) node: Arc<Node>,
    pub(super) application: Application,
    pub(super) users: Users,
    pub(super) anonymous: AnonymousSessions,
}

/// A call's deadline and its caller's identity.
pub(super) struct CallContext {
    deadline: Instant,
    user: Option<User>,
    audience: Audience,
    caller: CallerId,
    /// The caller's IP network, for the limits on anonymous callers. `None` unless the caller is anonymous.
    network: Option<IpAddr>,
    /// The seed for a query's random numbers, if all replicas must use the same seed.
    seed: Option<Seed>,
}

impl ClientApi {
    fn respond<T>(&self, result: Result<T, NodeError>) -> Result<Response<T>, Status> {
        result.map(Response::new).map_err(|error| errors::error_with_details(&self.node, error).into())
    }

    /// Builds the context of a call that has passed access control.
    pub(super) fn context_of(
        &self,
        caller: AdmittedCaller,
        origin: Option<&ConnectionOrigin>,
        headers: &HeaderMap,
    ) -> CallContext {
        let network = caller.is_anonymous.then(|| {
            let network = origin.and_then(|origin| self.users.network(origin, headers));
            network.unwrap_or(Ipv4Addr::UNSPECIFIED.into())
        });
        let id = caller_id(&self.users, &caller, origin, headers);
        CallContext {
            deadline: deadline_in(headers),
            audience: caller.audience(),
            user: caller.user,
            caller: id,
            network,
            seed: headers.contains_key(VOTE_KEY).then(Seed::default),
        }
    }

    /// Builds the context of a call that came through tonic's router, from the request's extensions.
    fn context_of_request<T>(&self, request: &Request<T>) -> CallContext {
        let caller = request.extensions().get::<AdmittedCaller>().cloned().unwrap_or_default();
        self.context_of(caller, request.extensions().get(), request.metadata().as_ref())
    }

    /// Waits until an anonymous `call` is within its rate limit: that of its session if this node's quota counts the
    /// session, and otherwise that of its network. The call's time starts after the wait.
    async fn wait_for_turn(&self, call: &mut CallContext, session_id: &[u8]) -> Result<(), Status> {
        let Some(network) = call.network else { return Ok(()) };
        // Boxed, so that the calls of other callers don't reserve memory for the timers.
        Box::pin(async {
            let session = session(session_id).ok();
            let counted = session.filter(|session| self.anonymous.contains(session, Instant::now()));
            let delay = self.users.limit(network, counted)?;
            // A session from another node gets its own rate limit if the quota has a slot for it. Its first call is
            // charged to the network, which bounds these look-ups, but needn't wait: a whole office may have failed over.
            if let (Some(session), None) = (session, counted)
                && matches!(self.node.sessions.has_session(session).await, Ok(true))
                && self.admit_anonymous_use(session, network, call.deadline).await.is_ok()
            {
                return Ok(());
            }
            if !delay.is_zero() {
                call.deadline += delay;
                tokio::time::sleep(delay).await;
            }
            Ok(())
        })
        .await
    }

    /// Implements `Execute`, for both tonic's router and the fast path.
    pub(super) async fn execute_one(
        &self,
        mut call: CallContext,
        request: pb::ExecuteRequest,
    ) -> Result<pb::ExecuteResponse, Status> {
        self.wait_for_turn(&mut call, &request.session_id).await?;
        let mut request = parse(&self.node, call.user, call.caller, request)?;
        if let Some(network) = call.network {
            self.admit_anonymous_use(request.session, network, call.deadline).await?;
            // Acknowledge all earlier results, so that an anonymous session stores only one and can't crowd out other
            // sessions' results.
            request.acked_below = request.sequence;
        }
        let executed = self.node.requests.execute(request, call.deadline).await;
        Ok(errors::response(&self.node, call.audience, executed)?)
    }

    /// Implements `Query`, for both tonic's router and the fast path.
    pub(super) async fn query_one(
        &self,
        mut call: CallContext,
        request: pb::QueryRequest,
    ) -> Result<pb::QueryResponse, Status> {
        self.wait_for_turn(&mut call, &request.session_id).await?;
        let CallContext { user, audience, caller, seed, deadline, .. } = call;
        Ok(query::query_with_seed(&self.node, user, audience, caller, request, seed, deadline).await?)
    }

    /// Renews an anonymous `session`, or counts it against this node's quota if it is new here: it may have been opened
    /// on another node.
    async fn admit_anonymous_use(&self, session: SessionId, network: IpAddr, deadline: Instant) -> Result<(), Status> {
        let now = Instant::now();
        if !self.anonymous.renew(&session, now) {
            let state = current_state(&self.node, deadline).await?;
            self.anonymous.reserve(network, anonymous::sessions_max(&self.node, &state), now)?.assign(session, now);
        }
        Ok(())
    }

    /// Returns the client addresses of the voting replicas, excluding witnesses.
    fn node_addresses(&self) -> Vec<String> {
        let members = self.node.running().map(|running| running.members()).unwrap_or_default();
        let replicas = members.iter().filter(|member| member.voter && !member.witness);
        replicas.map(|member| member.client_address.clone()).filter(|address| !address.is_empty()).collect()
    }
}

/// Returns a function that adds to the request count of the stream's connection, which `ListConnections` shows.
fn counting<T>(request: &Request<T>) -> impl Fn(usize) + Send + use<T> {
    let calls = request.extensions().get::<ConnectionOrigin>().and_then(|origin| origin.calls.clone());
    move |n| {
        calls.iter().for_each(|calls| calls.update_holder(|holder| holder.requests += n as u64));
    }
}

#[tonic::async_trait]
impl ReplicatorService for ClientApi {
    async fn open_session(
        &self,
        request: Request<pb::OpenSessionRequest>,
    ) -> Result<Response<pb::OpenSessionResponse>, Status> {
        let CallContext { deadline, network, .. } = self.context_of_request(&request);
        let mut ttl_us = request.into_inner().ttl_ms.saturating_mul(1_000);
        let state = current_state(&self.node, deadline).await?;
        let mut slot = None;
        if let Some(network) = network {
            let max = anonymous::sessions_max(&self.node, &state);
            slot = Some(self.anonymous.reserve(network, max, Instant::now())?);
            let ttl_max_us = micros(anonymous::TTL_MAX);
            ttl_us = if ttl_us == 0 { ttl_max_us } else { ttl_us.min(ttl_max_us) };
        }
        let opened = async {
            let opened = self.node.sessions.open_session(ttl_us, deadline).await;
            match (slot, &opened) {
                (Some(slot), Ok((session, ..))) => slot.assign(*session, Instant::now()),
                (None, _) | (Some(_), Err(NodeError::OutcomeUnknown)) => {}
                (Some(slot), Err(_)) => slot.release(),
            }
            let (session, ttl_us, window, index) = opened?;
            Ok(pb::OpenSessionResponse {
                session_id: Bytes::copy_from_slice(&session.0),
                ttl_ms: ttl_us / 1_000,
                window,
                lineage: self.node.requests.lineage()?.0,
                log_index: index.0,
                request_bytes_max: self.node.requests.try_current().unwrap_or(state).request_bytes_max,
                node_addresses: self.node_addresses(),
            })
        };
        self.respond(opened.await)
    }

    async fn close_session(
        &self,
        request: Request<pb::CloseSessionRequest>,
    ) -> Result<Response<pb::CloseSessionResponse>, Status> {
        let mut call = self.context_of_request(&request);
        self.wait_for_turn(&mut call, &request.get_ref().session_id).await?;
        let closed = async {
            let session = session(&request.get_ref().session_id)?;
            let index = self.node.sessions.end_or_keep(Command::CloseSession { session }, call.deadline).await?;
            self.anonymous.remove(&session);
            Ok(pb::CloseSessionResponse { log_index: index.0 })
        };
        self.respond(closed.await)
    }

    async fn keep_alive(
        &self,
        request: Request<pb::KeepAliveRequest>,
    ) -> Result<Response<pb::KeepAliveResponse>, Status> {
        let mut call = self.context_of_request(&request);
        self.wait_for_turn(&mut call, &request.get_ref().session_id).await?;
        let (deadline, session) = (call.deadline, session(&request.get_ref().session_id));
        if let (Some(network), Ok(session)) = (call.network, &session) {
            self.admit_anonymous_use(*session, network, deadline).await?;
        }
        let kept = async {
            let index = self.node.sessions.end_or_keep(Command::KeepAlive { session: session? }, deadline).await?;
            Ok(pb::KeepAliveResponse { log_index: index.0, node_addresses: self.node_addresses() })
        };
        self.respond(kept.await)
    }

    async fn execute(&self, request: Request<pb::ExecuteRequest>) -> Result<Response<pb::ExecuteResponse>, Status> {
        self.execute_one(self.context_of_request(&request), request.into_inner()).await.map(Response::new)
    }

    type ExecuteStreamStream = ResponseStream<pb::ExecuteStreamResponse>;

    async fn execute_stream(
        &self,
        request: Request<Streaming<pb::ExecuteStreamRequest>>,
    ) -> Result<Response<Self::ExecuteStreamStream>, Status> {
        let (count, CallContext { user, audience, caller, .. }) =
            (counting(&request), self.context_of_request(&request));
        let (node, memory) = (self.node.clone(), memory_of(request.extensions()));
        Ok(Response::new(Box::pin(stream::execute_all(
            node,
            user,
            audience,
            caller,
            memory,
            request.into_inner(),
            count,
        ))))
    }

    async fn query(&self, request: Request<pb::QueryRequest>) -> Result<Response<pb::QueryResponse>, Status> {
        self.query_one(self.context_of_request(&request), request.into_inner()).await.map(Response::new)
    }

    type QueryStreamStream = ResponseStream<pb::QueryStreamResponse>;

    async fn query_stream(
        &self,
        request: Request<Streaming<pb::QueryStreamRequest>>,
    ) -> Result<Response<Self::QueryStreamStream>, Status> {
        let (count, CallContext { user, audience, caller, .. }) =
            (counting(&request), self.context_of_request(&request));
        let memory = memory_of(request.extensions());
        Ok(Response::new(Box::pin(query::query_all(
            self.node.clone(),
            user,
            audience,
            caller,
            memory,
            request.into_inner(),
            count,
        ))))
    }

    async fn describe_application(
        &self,
        request: Request<pb::DescribeApplicationRequest>,
    ) -> Result<Response<pb::DescribeApplicationResponse>, Status> {
        let module = self.node.requests.module_for_local_reads(deadline(&request)).await;
        let module = module.map_err(|error| errors::error_with_details(&self.node, error))?;
        let interface = self.application.description(&self.node, module).await?.text.clone();
        let serves = self.node.health.get().serves();
        let lineage = self.node.requests.lineage().ok().filter(|_| serves).unwrap_or_default().0;
        Ok(Response::new(pb::DescribeApplicationResponse { module_sha256: bytes_of(module), interface, lineage }))
    }

    type WatchStream = ResponseStream<pb::WatchResponse>;

    async fn watch(&self, request: Request<pb::WatchRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let CallContext { deadline, user, audience, caller, .. } = self.context_of_request(&request);
        let results = live::watch(self.node.clone(), user, audience, caller, request.into_inner(), deadline).await;
        self.respond(results.map(|results| Box::pin(results) as _))
    }

    type SubscribeStream = ResponseStream<pb::SubscribeResponse>;

    async fn subscribe(
        &self,
        request: Request<pb::SubscribeRequest>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let mut call = self.context_of_request(&request);
        self.wait_for_turn(&mut call, &request.get_ref().session_id).await?;
        let CallContext { deadline, user, caller, .. } = call;
        let (node, application, topics) =
            (self.node.clone(), self.application.clone(), request.get_ref().topics.clone());
        let memory = memory_of(request.extensions());
        let subscriber = Subscriber { node, application, user, caller, topics, memory: memory.clone() };
        let permission = subscriber.check().await?;
        let events = subscribe::subscribe(self.node.clone(), memory, request.into_inner(), deadline).await;
        let events = events.map(|events| permission.until_revoked(events));
        self.respond(events.map(|events| Box::pin(subscribe::responses(events)) as _))
    }
}
