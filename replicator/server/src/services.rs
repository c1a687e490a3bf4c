//! Adds services to servers. No other module does, so that no service is served without the identification of its
//! callers and access control.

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

/// The bounds that the router and our layers need of a gRPC service: a tower service for HTTP that never fails.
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

/// The services of one server.
pub(super) struct Services {
    users: Users,
    dispatcher: Dispatcher,
}

impl Services {
    /// Creates a server without services. `users` identifies the callers of all services that are added.
    pub(super) fn new(users: Users) -> Self {
        let dispatcher = Dispatcher { routes: Routes::default(), frequent_calls: None, plain_http: None, memory: None };
        Self { users, dispatcher }
    }

    /// Counts the memory of all calls against a limit.
    pub(super) fn limit_memory(mut self, memory: ClientMemory) -> Self {
        self.dispatcher.memory = Some(memory);
        self
    }

    /// Adds a gRPC service. Web pages can't call it.
    pub(super) fn add(self, service: impl HttpService + NamedService) -> Self {
        let service = AccessControlled::new(service, &self.users);
        self.map_routes(|routes| routes.add_service(service))
    }

    /// Adds a gRPC service that web pages of permitted origins can call too, by gRPC-Web.
    pub(super) fn add_for_pages(self, service: impl HttpService + NamedService, origins: Origins) -> Self {
        let service = Web::new(AccessControlled::new(service, &self.users), origins);
        self.map_routes(|routes| routes.add_service(service))
    }

    /// Answers the frequent calls of `api` without the general layers.
    pub(super) fn add_frequent_calls(mut self, api: Arc<ClientApi>) -> Self {
        self.dispatcher.frequent_calls = Some(FrequentCalls { api, users: self.users.clone() });
        self
    }

    /// Lets `api` answer all requests that are no gRPC calls, also by HTTP/1.1.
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

    /// Serves these connections until `stopped` completes.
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
