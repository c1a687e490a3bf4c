//! Assembles a server from services. All services are added here, so that none can bypass authentication and access
//! control.

use std::{convert::Infallible, sync::Arc};

use futures::{FutureExt as _, future::BoxFuture};
use replicator_environment::{ClientMemory, Incoming};
use tonic::{
    body::Body,
    codegen::{
        Service,
        http::{Request, Response},
    },
    server::NamedService,
    service::Routes,
};

use super::{
    admission::AccessControlled,
    browsers::Web,
    client::ClientApi,
    connections::{self, Dispatcher},
    frequent_calls::FrequentCalls,
    http::{HttpApi, RequestBody},
    origins::Origins,
    plain_http::PlainHttpService,
    users::Users,
};

/// The bounds that the router and middleware require of a gRPC service: an infallible tower service for HTTP.
pub(super) trait HttpService:
    Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send + 'static>
    + Clone
    + Send
    + Sync
    + 'static
{
}

impl<S> HttpService for S where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send + 'static>
        + Clone
        + Send
        + Sync
        + 'static
{
}

/// A builder for one server, which puts each service behind access control.
pub(super) struct Services {
    users: Users,
    dispatcher: Dispatcher,
}

impl Services {
    /// Creates a server without services. `users` authenticates the callers of every service added later.
    pub(super) fn new(users: Users) -> Self {
        let dispatcher = Dispatcher { routes: Routes::default(), frequent_calls: None, plain_http: None, memory: None };
        Self { users, dispatcher }
    }

    /// Charges the memory of all calls to the budget `memory`.
    pub(super) fn limit_memory(mut self, memory: ClientMemory) -> Self {
        self.dispatcher.memory = Some(memory);
        self
    }

    /// Adds a gRPC service. Web pages can't call it.
    pub(super) fn add(self, service: impl HttpService + NamedService) -> Self {
        let service = AccessControlled::new(service, &self.users);
        self.map_routes(|routes| routes.add_service(service))
    }

    /// Adds a gRPC service that web pages of the permitted `origins` can also call, through gRPC-Web.
    pub(super) fn add_for_pages(self, service: impl HttpService + NamedService, origins: Origins) -> Self {
        let service = Web::new(AccessControlled::new(service, &self.users), origins);
        self.map_routes(|routes| routes.add_service(service))
    }

    /// Enables the fast path for unary `Execute` and `Query` calls ([`FrequentCalls`]).
    pub(super) fn add_frequent_calls(mut self, api: Arc<ClientApi>) -> Self {
        self.dispatcher.frequent_calls = Some(FrequentCalls { api, users: self.users.clone() });
        self
    }

    /// Routes all non-gRPC requests to `api`, and enables HTTP/1.1.
    pub(super) fn add_plain_http(mut self, api: HttpApi, origins: Origins) -> Self {
        let plain_http = Arc::new(PlainHttpService { api: Arc::new(api), origins, users: self.users.clone() });
        self.dispatcher.plain_http = Some(plain_http.clone());
        let service = tower::service_fn(move |request: Request<_>| {
            let request = request.map(|body| RequestBody::Unread(Body::new(body)));
            plain_http.clone().answer(request).map(Ok::<_, Infallible>)
        });
        self.map_routes(|routes| routes.into_axum_router().fallback_service(service).into())
    }

    fn map_routes(mut self, change: impl FnOnce(Routes) -> Routes) -> Self {
        self.dispatcher.routes = change(self.dispatcher.routes);
        self
    }

    /// Serves `incoming` until `stopped` completes.
    ///
    /// The future is boxed, so that its generic code is compiled only once.
    pub(super) fn serve(
        self,
        incoming: Incoming,
        stopped: impl Future<Output = ()> + Send + 'static,
    ) -> BoxFuture<'static, ()> {
        let services = self.map_routes(Routes::prepare);
        Box::pin(connections::serve(services.dispatcher, incoming, stopped))
    }
}

#[cfg(test)]
pub(super) mod tests;
