//! One attempt to get an answer: checks where the request goes, sends it, and follows redirects.

use std::sync::Arc;

use bytes::Bytes;
use hyper::{
    Method, Response, Uri,
    header::{AUTHORIZATION, COOKIE, LOCATION},
};
use replicator_environment::{ConnectError, Network, catch_panic};
use replicator_node::config::{FetchHost, SecretError};

use super::{
    filling::{FillError, has_secret, take_user},
    message::FetchRequest,
};
use crate::client::{WebError, send_to_web};

/// How many redirects of one request are followed.
const REDIRECTS_MAX: usize = 5;

/// Why an attempt has no answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum AttemptError {
    /// Another attempt would fail too.
    #[error("{0}")]
    Final(String),
    #[error("{0}")]
    Passing(String),
}

impl From<WebError> for AttemptError {
    fn from(error: WebError) -> Self {
        let text = error.to_string();
        match error {
            WebError::NotWeb | WebError::Connection(ConnectError::ForbiddenAddress { .. }) | WebError::TooLarge(_) => {
                Self::Final(text)
            }
            WebError::Connection(_) | WebError::Http(_) | WebError::Body(_) => Self::Passing(text),
        }
    }
}

impl From<FillError> for AttemptError {
    fn from(error: FillError) -> Self {
        match error {
            // The file may be about to be replaced.
            FillError::Secret(SecretError::Unreadable { .. }) => Self::Passing(error.to_string()),
            _ => Self::Final(error.to_string()),
        }
    }
}

/// Returns the host and port of a URL. Returns the reason if it isn't the URL of a web server.
pub(super) fn host_of(url: &str) -> Result<(String, u16), String> {
    let (url, _) = take_user(url);
    let uri: Uri = url.parse().map_err(|error| format!("{url:?} isn't a URL: {error}"))?;
    let port = match uri.scheme_str() {
        Some("https") => 443,
        Some("http") => 80,
        _ => return Err(WebError::NotWeb.to_string()),
    };
    let host = uri.host().ok_or_else(|| WebError::NotWeb.to_string())?;
    let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    Ok((host, uri.port_u16().unwrap_or(port)))
}

/// Sends a request, and returns the answer, whatever its status is. Follows redirects of GET and HEAD.
pub(super) async fn attempt(
    network: &dyn Network,
    hosts: &Arc<Vec<FetchHost>>,
    request: &FetchRequest,
    key: &str,
    body_bytes_max: usize,
) -> Result<Response<Bytes>, AttemptError> {
    let mut request = request.clone();
    for _ in 0..=REDIRECTS_MAX {
        let (name, port) = host_of(&request.url).map_err(AttemptError::Final)?;
        let Some(index) = hosts.iter().position(|host| host.host.includes(&name, port)) else {
            return Err(AttemptError::Final(format!("the configuration has no [[fetch_host]] for {name}:{port}")));
        };
        let (own, hosts_there, key) = (request.clone(), hosts.clone(), key.to_owned());
        let fill_in = move || catch_panic(|| own.fill_in(&hosts_there[index], &key));
        let filled = tokio::task::spawn_blocking(fill_in).await;
        // Panics are caught above, so the task fails only if the node's shutdown cancels it.
        let filled = filled.map_err(|error| AttemptError::Passing(error.to_string()))?;
        let filled = filled.map_err(|panicked| AttemptError::Final(panicked.to_string()))??;
        let response =
            send_to_web(network, filled, body_bytes_max, |address| hosts[index].may_connect(address)).await?;
        let Some(location) = redirect(&request.method, &response) else { return Ok(response) };
        request = request.redirected(&location)?;
    }
    Err(AttemptError::Final(format!("there were more than {REDIRECTS_MAX} redirects")))
}

/// Returns where a response leads, if it is a redirect to be followed.
fn redirect(method: &Method, response: &Response<Bytes>) -> Option<String> {
    let is_redirect = matches!(response.status().as_u16(), 301 | 302 | 303 | 307 | 308);
    let location = response.headers().get(LOCATION)?.to_str().ok()?;
    (is_redirect && matches!(*method, Method::GET | Method::HEAD)).then(|| location.to_owned())
}

impl FetchRequest {
    /// Returns the request that follows a redirect to `location`. Another host gets no secrets and no cookies, and
    /// neither does the same one without TLS.
    fn redirected(mut self, location: &str) -> Result<Self, AttemptError> {
        // Only the module may ask for secrets, so a placeholder like `{secret:sms}` in `location` isn't filled in.
        let location = location.replace('{', "%7B");
        let before = host_of(&self.url).map_err(AttemptError::Final)?;
        let (url, user) = take_user(&self.url);
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let path = rest.find(['/', '?', '#']).unwrap_or(rest.len());
        let folder = rest[path..].split(['?', '#']).next().unwrap_or_default().rsplit_once('/');
        let next = match &*location {
            whole if whole.contains("://") => whole.to_owned(),
            host if host.starts_with("//") => format!("{scheme}:{host}"),
            absolute if absolute.starts_with('/') => format!("{scheme}://{}{absolute}", &rest[..path]),
            relative => format!("{scheme}://{}{}/{relative}", &rest[..path], folder.map_or("", |(folder, _)| folder)),
        };
        let has_tls = |url: &str| url.get(..6).is_some_and(|scheme| scheme.eq_ignore_ascii_case("https:"));
        let is_as_safe = has_tls(&next) || !has_tls(&self.url);
        if host_of(&next).map_err(AttemptError::Final)? == before && is_as_safe {
            let user = user.map(|user| format!("{user}@")).unwrap_or_default();
            self.url = next.replacen("://", &format!("://{user}"), 1);
        } else {
            self.url = next;
            self.headers.retain(|(name, value)| *name != AUTHORIZATION && *name != COOKIE && !has_secret(value));
            self.has_secrets_in_body = false;
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_lead_to_absolute_and_relative_places() {
        let request = FetchRequest::parse(&Bytes::from_static(
            b":url: https://u:{secret:p}@a.example/x/y?q\nauthorization: a\nx-key: {secret:k}\naccept: b\n\n",
        ))
        .unwrap();
        for (location, url, headers) in [
            ("/z?{secret:k}", "https://u:{secret:p}@a.example/z?%7Bsecret:k}", 3),
            ("z", "https://u:{secret:p}@a.example/x/z", 3),
            ("https://A.example:443/z", "https://u:{secret:p}@A.example:443/z", 3),
            ("//b.example/z", "https://b.example/z", 1),
            ("http://a.example:443/z", "http://a.example:443/z", 1),
        ] {
            let next = request.clone().redirected(location).unwrap();
            assert_eq!((next.url.as_str(), next.headers.len()), (url, headers), "{location}");
        }
        assert!(request.redirected("file:///etc/passwd").is_err());
    }
}
