//! Access control for the console's HTTP server.
//!
//! Any page in the operator's browser, and any local user, can send requests to a loopback port. So the console serves
//! only paths that start with a secret session token. A cookie wouldn't do, because browsers send cookies to all ports
//! of a host. A browser gets its token in exchange for a one-time key, because other users may see the key in the
//! browser's command line.

use std::{
    collections::HashSet,
    net::SocketAddr,
    sync::{Mutex, PoisonError},
};

use anyhow::anyhow;
use hyper::{
    HeaderMap,
    header::{HOST, ORIGIN},
};
use replicator_cli::output::hex;
use tokio::sync::Notify;

/// The secrets of a console, and the address at which it is served.
#[derive(Debug)]
pub(crate) struct Access {
    address: SocketAddr,
    secrets: Mutex<Secrets>,
    opened: Notify,
}

/// Unused one-time keys, and the browsers' session tokens. Hash sets are used so that lookup time doesn't reveal how
/// much of a guess was right.
#[derive(Debug, Default)]
struct Secrets {
    keys: HashSet<String>,
    sessions: HashSet<String>,
}

/// The access decision for an HTTP request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission<'a> {
    Nothing,
    /// Redirect to this session's root path, after a valid one-time key or a session token without a trailing slash.
    Redirect(String),
    /// Access is granted. Holds the rest of the path after the session token.
    Path(&'a str),
}

impl Access {
    pub(crate) fn new(address: SocketAddr) -> Self {
        Self { address, secrets: Mutex::default(), opened: Notify::new() }
    }

    /// Returns a console URL with a new one-time key.
    pub(crate) fn new_address(&self) -> anyhow::Result<String> {
        let key = new_secret()?;
        let address = format!("http://{}/{key}", self.address);
        self.secrets.lock().unwrap_or_else(PoisonError::into_inner).keys.insert(key);
        Ok(address)
    }

    /// Waits until a browser has redeemed a one-time key.
    pub(crate) async fn wait_opened(&self) {
        self.opened.notified().await;
    }

    /// Checks a request's `Host` and `Origin` headers, and the secret in its path.
    pub(crate) fn admit<'a>(&self, headers: &HeaderMap, path: &'a str) -> Admission<'a> {
        // Require the exact `Host`, to prevent DNS rebinding attacks.
        let host = self.address.to_string();
        let is_here = headers.get(HOST).is_some_and(|value| value.as_bytes() == host.as_bytes());
        let origin = format!("http://{host}");
        let is_from_here = headers.get(ORIGIN).is_none_or(|value| value.as_bytes() == origin.as_bytes());
        if !is_here || !is_from_here {
            return Admission::Nothing;
        }
        let (secret, rest) = match path.trim_start_matches('/').split_once('/') {
            Some((session, rest)) => (session, Some(rest)),
            None => (path.trim_start_matches('/'), None),
        };
        let mut secrets = self.secrets.lock().unwrap_or_else(PoisonError::into_inner);
        match rest {
            Some(rest) if secrets.sessions.contains(secret) => Admission::Path(rest),
            None if secrets.sessions.contains(secret) => Admission::Redirect(format!("/{secret}/")),
            None if secrets.keys.contains(secret) => match new_secret() {
                Ok(session) => {
                    secrets.keys.remove(secret);
                    secrets.sessions.insert(session.clone());
                    self.opened.notify_one();
                    Admission::Redirect(format!("/{session}/"))
                }
                Err(_) => Admission::Nothing,
            },
            _ => Admission::Nothing,
        }
    }
}

fn new_secret() -> anyhow::Result<String> {
    let mut secret = [0; 16];
    getrandom::fill(&mut secret).map_err(|error| anyhow!("no random bytes: {error}"))?;
    Ok(hex(&secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: &str = "127.0.0.1:7100";

    fn headers(host: &str, origin: Option<&str>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(HOST, host.parse().unwrap());
        headers.extend(origin.map(|origin| (ORIGIN, origin.parse().unwrap())));
        headers
    }

    /// Returns a console, the headers of its own page, and the session of a browser.
    fn opened() -> (Access, HeaderMap, String) {
        let access = Access::new(HERE.parse().unwrap());
        let own = headers(HERE, Some("http://127.0.0.1:7100"));
        let address = access.new_address().unwrap();
        let key = address.strip_prefix("http://127.0.0.1:7100").unwrap();
        let Admission::Redirect(session) = access.admit(&own, key) else { panic!("the key is good") };
        assert_eq!(access.admit(&own, key), Admission::Nothing, "a key works once");
        (access, own, session)
    }

    #[test]
    fn only_the_path_of_a_session_is_answered() {
        let (access, own, session) = opened();
        let path = format!("{session}api/run");
        assert_eq!(access.admit(&own, &path), Admission::Path("api/run"));
        assert_eq!(access.admit(&headers(HERE, None), &session), Admission::Path(""), "a page that is opened again");
        for path in ["/", "/api/run", "//api/run", "/00/api/run"] {
            assert_eq!(access.admit(&own, path), Admission::Nothing, "{path}");
        }
    }

    #[test]
    fn other_origins_and_other_names_of_this_host_get_nothing() {
        let (access, _, session) = opened();
        for (host, origin) in [
            ("localhost:7100", None),
            ("console.example:7100", None),
            ("127.0.0.1", None),
            ("127.0.0.1:7101", None),
            (HERE, Some("http://127.0.0.1:7101")),
            (HERE, Some("https://127.0.0.1:7100")),
            (HERE, Some("null")),
        ] {
            let key = access.new_address().unwrap();
            let key = key.strip_prefix("http://127.0.0.1:7100").unwrap();
            for path in [session.as_str(), key] {
                assert_eq!(access.admit(&headers(host, origin), path), Admission::Nothing, "{host} {origin:?}");
            }
        }
        assert_eq!(access.admit(&HeaderMap::new(), &session), Admission::Nothing);
    }
}
