//! HTTP requests to OpenID Connect providers, and reads of local files with keys or secrets.

use std::{
    io,
    sync::{Arc, LazyLock},
    time::Duration,
};

use hyper::{
    Request, StatusCode,
    body::Bytes,
    header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE},
};
use replicator_environment::TcpNetwork;
use replicator_node::config::{Proxy, read_secret_file};

use crate::client::{WebClient, parse_url};

const TIMEOUT: Duration = Duration::from_secs(10);
const BYTES_MAX: usize = 1 << 20;

/// The client for all providers. It may connect to any address, because the operator has configured the providers.
static CLIENT: LazyLock<WebClient> =
    LazyLock::new(|| WebClient::new(Arc::new(TcpNetwork::default()), Proxy::FromEnvironment, |_| true));

/// A form that is sent to a provider.
pub(super) struct Form {
    pub(super) fields: String,
    /// The `Authorization` value, if the client secret is sent by Basic authentication.
    pub(super) authorization: Option<String>,
}

pub(super) struct Response {
    pub(super) status: StatusCode,
    pub(super) body: Vec<u8>,
}

impl Response {
    /// Formats the status and the first 200 bytes of the body, for an error message.
    pub(super) fn failure(&self) -> String {
        format!("{}: {}", self.status, String::from_utf8_lossy(&self.body[..self.body.len().min(200)]))
    }
}

/// Returns the content of `source`, a URL or the path of a text file in any encoding. Redirects aren't followed.
pub(super) async fn read(source: &str) -> Result<Vec<u8>, String> {
    let named = |error: String| format!("{source}: {error}");
    if !source.starts_with("http://") && !source.starts_with("https://") {
        let path = source.to_owned();
        let read = tokio::task::spawn_blocking(move || read_secret_file(path.as_ref())).await.map_err(io::Error::other);
        return read.and_then(|read| read).map(String::into_bytes).map_err(|error| named(error.to_string()));
    }
    let response = send(source, None, None).await?;
    if response.status.is_success() { Ok(response.body) } else { Err(named(response.failure())) }
}

/// POSTs `form` to `url`, and returns the response, whatever its status.
pub(super) async fn post(url: &str, form: Form) -> Result<Response, String> {
    send(url, Some(form.fields), form.authorization).await
}

/// GETs `url` with a user's access token, and returns the response, whatever its status.
pub(super) async fn get_with_token(url: &str, token: &str) -> Result<Response, String> {
    send(url, None, Some(format!("Bearer {token}"))).await
}

async fn send(source: &str, form: Option<String>, authorization: Option<String>) -> Result<Response, String> {
    let named = |error: String| format!("{source}: {error}");
    let url = parse_url(source, None).map_err(|error| named(error.why))?;
    let mut request = match &form {
        Some(_) => Request::post(url.as_str()).header(CONTENT_TYPE, "application/x-www-form-urlencoded"),
        None => Request::get(url.as_str()),
    };
    if let Some(authorization) = authorization {
        request = request.header(AUTHORIZATION, authorization.as_bytes());
    }
    let fields = Bytes::from(form.unwrap_or_default());
    let request = request.header(ACCEPT, "application/json").body(fields).map_err(|error| named(error.to_string()))?;
    let response = CLIENT.send(request, TIMEOUT, BYTES_MAX).await.map_err(|error| named(error.why))?;
    Ok(Response { status: response.status(), body: response.into_body().to_vec() })
}
