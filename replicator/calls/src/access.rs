//! Access levels of the gRPC methods and HTTP paths. A test compares them with the table in
//! `docs/operations/security.md`.

use replicator_tls::Role;
use tonic::codegen::http::Request;

/// Request extension that marks a plain HTTP request, as opposed to a gRPC call.
#[derive(Debug, Clone, Copy)]
pub struct PlainHttp;

/// Request extension that marks a plain HTTP request whose path is among the routes of the active module.
#[derive(Debug, Clone, Copy)]
pub struct ToRoute;

/// The name under which [`method_access`] knows all routes.
pub const ROUTES: &str = "the application's routes";

/// Who may call a method. From `Everybody` to `Operators`, each level also admits the callers of the later levels. Node
/// certificates are separate: only `Nodes` and `Everybody` admit them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AccessLevel {
    Everybody,
    /// Like `Users`, but also admits anonymous callers if the configuration has `public = true`.
    Public,
    /// Admits client and operator certificates, and users authenticated by an OpenID Connect provider.
    Users,
    Clients,
    Operators,
    Nodes,
}

impl AccessLevel {
    /// True if this level admits a caller whose certificate has `role`.
    pub fn lets_in(self, role: Option<Role>) -> bool {
        match self {
            Self::Everybody => true,
            Self::Public | Self::Users | Self::Clients => matches!(role, Some(Role::Client | Role::Operator)),
            Self::Operators => role == Some(Role::Operator),
            Self::Nodes => role == Some(Role::Node),
        }
    }

    /// True if this level admits users without a certificate, once an OpenID Connect provider has authenticated them.
    pub const fn lets_users_in(self) -> bool {
        matches!(self, Self::Everybody | Self::Public | Self::Users)
    }
}

/// Access level of each gRPC method. Unlisted methods are denied to all callers.
pub const METHODS: [(&str, AccessLevel); 51] = [
    ("/replicator.v1.ReplicatorService/OpenSession", AccessLevel::Public),
    ("/replicator.v1.ReplicatorService/CloseSession", AccessLevel::Public),
    ("/replicator.v1.ReplicatorService/KeepAlive", AccessLevel::Public),
    ("/replicator.v1.ReplicatorService/Execute", AccessLevel::Public),
    ("/replicator.v1.ReplicatorService/ExecuteStream", AccessLevel::Users),
    ("/replicator.v1.ReplicatorService/Query", AccessLevel::Public),
    ("/replicator.v1.ReplicatorService/QueryStream", AccessLevel::Users),
    ("/replicator.v1.ReplicatorService/Subscribe", AccessLevel::Public),
    ("/replicator.v1.ReplicatorService/Watch", AccessLevel::Public),
    ("/replicator.v1.ReplicatorService/DescribeApplication", AccessLevel::Public),
    // Clients that compare the responses of several replicas discover the nodes through `Status`.
    ("/replicator.v1.AdminService/Status", AccessLevel::Clients),
    ("/replicator.v1.AdminService/ListConnections", AccessLevel::Operators),
    ("/replicator.v1.AdminService/ListMetrics", AccessLevel::Operators),
    ("/replicator.v1.AdminService/UploadModule", AccessLevel::Operators),
    ("/replicator.v1.AdminService/ListModules", AccessLevel::Operators),
    ("/replicator.v1.AdminService/ActivateModule", AccessLevel::Operators),
    ("/replicator.v1.AdminService/RollbackModule", AccessLevel::Operators),
    ("/replicator.v1.AdminService/DownloadModule", AccessLevel::Operators),
    ("/replicator.v1.AdminService/RemoveModule", AccessLevel::Operators),
    ("/replicator.v1.AdminService/UpgradeEngine", AccessLevel::Operators),
    ("/replicator.v1.AdminService/HoldUpgrade", AccessLevel::Operators),
    ("/replicator.v1.AdminService/ListLimits", AccessLevel::Operators),
    ("/replicator.v1.AdminService/SetLimits", AccessLevel::Operators),
    ("/replicator.v1.AdminService/GetAppConfig", AccessLevel::Operators),
    ("/replicator.v1.AdminService/SetAppConfig", AccessLevel::Operators),
    ("/replicator.v1.AdminService/Erase", AccessLevel::Operators),
    ("/replicator.v1.AdminService/EndLogins", AccessLevel::Operators),
    ("/replicator.v1.AdminService/ListFetches", AccessLevel::Operators),
    ("/replicator.v1.AdminService/GiveUpFetch", AccessLevel::Operators),
    ("/replicator.v1.AdminService/ReleaseFetches", AccessLevel::Operators),
    ("/replicator.v1.AdminService/Bootstrap", AccessLevel::Operators),
    ("/replicator.v1.AdminService/TransferPrimary", AccessLevel::Operators),
    ("/replicator.v1.AdminService/TakeSnapshot", AccessLevel::Operators),
    ("/replicator.v1.AdminService/SaveSnapshot", AccessLevel::Operators),
    ("/replicator.v1.AdminService/QueryAs", AccessLevel::Operators),
    ("/replicator.v1.AdminService/ExecuteAs", AccessLevel::Operators),
    ("/replicator.v1.AdminService/ReadLog", AccessLevel::Operators),
    ("/replicator.v1.AdminService/ReportBackup", AccessLevel::Operators),
    ("/replicator.v1.AdminService/ReadBackupLog", AccessLevel::Operators),
    ("/replicator.v1.AdminService/ChangeBackupStore", AccessLevel::Operators),
    ("/replicator.v1.AdminService/ForgetBackup", AccessLevel::Operators),
    ("/replicator.v1.AdminService/ListChanges", AccessLevel::Operators),
    ("/replicator.v1.AdminService/ListModuleLines", AccessLevel::Operators),
    ("/replicator.v1.AdminService/RemoveNode", AccessLevel::Operators),
    ("/replicator.v1.AdminService/AddNode", AccessLevel::Operators),
    ("/replicator.v1.AdminService/PromoteNode", AccessLevel::Operators),
    ("/replicator.peer.PeerService/Ask", AccessLevel::Nodes),
    // Kubernetes calls this without a certificate and without TLS.
    ("/grpc.health.v1.Health/Check", AccessLevel::Everybody),
    ("/grpc.health.v1.Health/Watch", AccessLevel::Everybody),
    ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", AccessLevel::Users),
    ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", AccessLevel::Users),
];

/// Access level of each HTTP API path, keyed by its first two segments. Other paths under `/v1` return 404. All
/// remaining paths but the module's routes serve its web page, and are open to everybody.
pub const PATHS: [(&str, AccessLevel); 9] = [
    ("/v1/call", AccessLevel::Public),
    ("/v1/query", AccessLevel::Public),
    ("/v1/webhook", AccessLevel::Public),
    ("/v1/events", AccessLevel::Public),
    ("/v1/watch", AccessLevel::Public),
    ("/v1/interface", AccessLevel::Public),
    ("/v1/login", AccessLevel::Everybody),
    ("/v1/logout", AccessLevel::Everybody),
    ("/v1/user", AccessLevel::Public),
];

/// A request path that matches an endpoint of the HTTP API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ApiPath<'a> {
    /// The endpoint, such as `/v1/call`.
    pub name: &'static str,
    /// The path after `name`, without the slash between them.
    pub rest: &'a str,
    level: AccessLevel,
}

impl<'a> ApiPath<'a> {
    /// Matches `path` against `PATHS`. Routing and access control both use this result, so extra slashes can't make a
    /// request reach an endpoint under another access level.
    pub fn of(path: &'a str) -> Option<Self> {
        let path = path.trim_matches('/');
        PATHS.iter().find_map(|&(name, level)| {
            let rest = path.strip_prefix(name.trim_start_matches('/'))?;
            let rest = if rest.is_empty() { rest } else { rest.strip_prefix('/')? };
            Some(Self { name, rest, level })
        })
    }
}

/// Returns the name of the gRPC method or HTTP endpoint that `request` targets, and its access level. The level is
/// `None` for an unknown gRPC method, which must be denied.
pub fn method_access<B>(request: &Request<B>) -> (&str, Option<AccessLevel>) {
    let path = request.uri().path();
    if request.extensions().get::<PlainHttp>().is_none() {
        return (path, METHODS.iter().find(|(known, _)| *known == path).map(|(_, level)| *level));
    }
    if request.extensions().get::<ToRoute>().is_some() {
        return (ROUTES, Some(AccessLevel::Public));
    }
    ApiPath::of(path).map_or((path, Some(AccessLevel::Everybody)), |found| (found.name, Some(found.level)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_keeps_its_access_level_with_more_slashes() {
        let of = |path| ApiPath::of(path).map(|found| (found.name, found.rest));
        for path in ["/v1/call/add", "//v1/call/add", "/v1/call/add/"] {
            assert_eq!(of(path), Some(("/v1/call", "add")), "{path}");
        }
        assert_eq!(of("/v1/events/a/b"), Some(("/v1/events", "a/b")));
        assert_eq!(of("/v1/watch/"), Some(("/v1/watch", "")));
        for path in ["/v1/callers", "/v1//call/add", "/v1", "/call/add", "/"] {
            assert_eq!(of(path), None, "{path}");
        }
    }

    #[test]
    fn page_on_security_lists_every_method_with_its_callers() {
        let page = include_str!("../../../docs/operations/security.md");
        let row = |level: AccessLevel| {
            let begin = format!("| {} |", format!("{level:?}").to_lowercase());
            page.lines().find(|line| line.starts_with(&begin)).unwrap_or_else(|| panic!("no row begins with {begin}"))
        };
        for (method, level) in METHODS.into_iter().chain(PATHS) {
            let name = match method.strip_prefix("/v1/") {
                Some(_) => method,
                None => method.rsplit(['.', '/']).next().unwrap_or_default(),
            };
            let row = row(level);
            assert!(row.contains(&format!("`{name}`")), "{method} isn't in the row {row}");
        }
        let listed: usize = [
            AccessLevel::Everybody,
            AccessLevel::Public,
            AccessLevel::Users,
            AccessLevel::Clients,
            AccessLevel::Operators,
            AccessLevel::Nodes,
        ]
        .map(|level| row(level).matches('`').count() / 2)
        .into_iter()
        .sum();
        // Both versions of gRPC reflection have one method of the same name, which docs/operations/security.md lists once.
        assert_eq!(listed, METHODS.len() - 1 + PATHS.len(), "the page lists methods that there aren't");
    }
}
