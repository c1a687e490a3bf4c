//! Decides which paths belong to a module's routes, and which of them need a signature.

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

/// The endpoints of the node's HTTP API, each below `/v1`.
pub const NODE_ENDPOINTS: [&str; 9] =
    ["call", "query", "webhook", "events", "watch", "interface", "login", "logout", "user"];
/// The remedy for a `[[webhook]]` table whose path the module doesn't declare.
const DECLARE_SIGNED: &str = "add this path to `signed` of the service's `routes`, so that no node runs it unsigned. \
    docs/changelog.md has the step, under \"Webhooks and signed routes\"";

/// The field `http` of a module's interface.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteSettings {
    /// The path prefixes that the module handles.
    pub paths: Vec<String>,
    /// The path prefixes that take only requests whose signature a node has verified.
    pub signed: Vec<String>,
    /// The names of the methods that handlers call.
    pub methods: Vec<String>,
}

impl RouteSettings {
    /// Whether `path` is one of `paths`, or below one. The node's own paths never are.
    pub fn contains(&self, path: &str) -> bool {
        !is_reserved(path) && self.paths.iter().any(|prefix| is_below(path, prefix))
    }

    /// Returns the longest `signed` prefix that covers `path`.
    pub fn signed_path(&self, path: &str) -> Option<&str> {
        longest_prefix(self.signed.iter().map(String::as_str), path)
    }

    /// Checks that a request for `path` has a signature if, and only if, the module demands one. `signed_for` is the
    /// `path` of the `[[webhook]]` table by which a node has verified the request, if any.
    ///
    /// # Errors
    /// The status and the text of the response.
    pub fn check_signer(&self, path: &str, signed_for: Option<&str>) -> Result<(), (u16, String)> {
        match (self.signed_path(path), signed_for) {
            (None, None) => Ok(()),
            (Some(declared), Some(table)) if normalize(declared) == normalize(table) => Ok(()),
            (Some(declared), None) => {
                Err((401, format!("{declared} takes only requests whose signature a node has checked")))
            }
            (_, Some(table)) => Err((500, format!("a node has a [[webhook]] for {table}: {DECLARE_SIGNED}"))),
        }
    }

    /// # Errors
    /// If a path can never match.
    pub fn check(&self) -> Result<(), String> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~".contains(&byte);
        let mut all = self.paths.iter().chain(&self.signed);
        if let Some(path) = all.find(|path| !path.starts_with('/') || !path.bytes().all(is_plain)) {
            return Err(format!("the path {path:?} of `routes` must be a prefix such as \"/api\", without patterns"));
        }
        if let Some(path) = self.paths.iter().find(|path| is_reserved(path)) {
            return Err(format!("the path {path:?} of `routes` belongs to the node's own API"));
        }
        match self.signed.iter().find(|path| !self.contains(path)) {
            Some(path) => Err(format!("the `signed` path {path:?} of `routes` isn't among its `paths`, or below one")),
            None => Ok(()),
        }
    }
}

/// Whether `path` belongs to the node's HTTP API, which ignores leading slashes, or to its gRPC services.
pub fn is_reserved(path: &str) -> bool {
    let services = ["/replicator.v1.", "/replicator.peer.", "/grpc."];
    let below_v1 = path.trim_start_matches('/').strip_prefix("v1/");
    below_v1.is_some_and(|rest| NODE_ENDPOINTS.iter().any(|name| is_below(rest, name)))
        || services.iter().any(|prefix| path.starts_with(prefix))
}

/// Whether `path` is `prefix`, or continues it with further segments.
fn is_below(path: &str, prefix: &str) -> bool {
    path.strip_prefix(prefix.trim_end_matches('/')).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the longest of `prefixes` that `path` equals or is below. Routers may ignore escapes, letter case and empty
/// segments, so these don't count.
pub fn longest_prefix<'a>(prefixes: impl Iterator<Item = &'a str>, path: &str) -> Option<&'a str> {
    prefixes.filter(|prefix| is_below(&normalize(path), &normalize(prefix))).max_by_key(|prefix| prefix.len())
}

/// Decodes a path, drops its empty segments, and folds its letter case.
fn normalize(path: &str) -> String {
    let path = percent_decode_str(path).decode_utf8_lossy().to_lowercase();
    path.split('/').filter(|segment| !segment.is_empty()).flat_map(|segment| ["/", segment]).collect()
}
