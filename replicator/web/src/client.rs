//! Sends HTTP requests to servers outside the cluster, such as identity providers and payment services.

use std::{error::Error, net::IpAddr};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::{
    Request, Response, Uri,
    client::conn::http1,
    header::{HOST, HeaderValue, USER_AGENT},
};
use hyper_util::rt::TokioIo;
use replicator_environment::{ConnectError, Io, Network};

/// Why a request to a web server has no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WebError {
    #[error("a URL begins with http:// or https://, and names a host")]
    NotWeb,
    #[error(transparent)]
    Connection(#[from] ConnectError),
    #[error("{}", describe(.0))]
    Http(#[from] hyper::Error),
    #[error("the answer has more than {0} bytes")]
    TooLarge(usize),
    #[error("can't read the answer: {0}")]
    Body(Box<dyn Error + Send + Sync>),
}

/// Returns the error's text with its cause, which hyper leaves out.
fn describe(error: &hyper::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

/// Sends a request by HTTP/1.1 on a new connection, and returns the answer. Redirects aren't followed. Only addresses
/// for which `may_connect` is true are tried.
///
/// # Errors
/// If there is no complete answer, or its body has more than `body_bytes_max` bytes.
pub(crate) async fn send_to_web(
    network: &dyn Network,
    request: Request<Bytes>,
    body_bytes_max: usize,
    may_connect: impl Fn(IpAddr) -> bool + Sync,
) -> Result<Response<Bytes>, WebError> {
    let (mut parts, body) = request.into_parts();
    let is_https = match parts.uri.scheme_str() {
        Some("https") => true,
        Some("http") => false,
        _ => return Err(WebError::NotWeb),
    };
    let authority = parts.uri.authority().ok_or(WebError::NotWeb)?;
    let port = authority.port_u16().unwrap_or(if is_https { 443 } else { 80 });
    let host = authority.host().trim_matches(['[', ']']);
    let stream = network.connect_to_web(host, port, &may_connect).await?;
    let stream: Box<dyn Io> = match is_https {
        true => Box::new(replicator_tls::connect_to_web(host, stream).await.map_err(ConnectError::Io)?),
        false => stream,
    };
    let (mut sender, connection) = http1::handshake::<_, Full<Bytes>>(TokioIo::new(stream)).await?;

    let without_user = authority.as_str().rsplit('@').next().unwrap_or_default();
    let host = HeaderValue::from_str(without_user).map_err(|_| WebError::NotWeb)?;
    parts.headers.insert(HOST, host);
    // Firewalls in front of some servers refuse requests without `User-Agent`.
    parts.headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("replicator"));
    parts.uri = parts.uri.path_and_query().cloned().map_or_else(|| Uri::from_static("/"), Uri::from);
    let answered = async {
        let (head, body) = sender.send_request(Request::from_parts(parts, Full::from(body))).await?.into_parts();
        let body = Limited::new(body, body_bytes_max).collect().await.map_err(|error| {
            if error.is::<LengthLimitError>() { WebError::TooLarge(body_bytes_max) } else { WebError::Body(error) }
        })?;
        Ok::<_, WebError>(Response::from_parts(head, body.to_bytes()))
    };
    tokio::pin!(answered);
    tokio::select! {
        answer = &mut answered => answer,
        // The server may close the connection before its answer has been read here.
        _ = connection => answered.await,
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;
    use replicator_environment::TcpNetwork;

    /// Starts a server that answers one request with these bytes. Returns its port, and the request that it gets.
    async fn serve(answer: &'static str) -> (u16, tokio::task::JoinHandle<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let served = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = vec![0; 4_096];
            let length = stream.read(&mut request).await.unwrap();
            stream.write_all(answer.as_bytes()).await.unwrap();
            String::from_utf8(request[..length].to_vec()).unwrap()
        });
        (port, served)
    }

    fn get(url: String) -> Request<Bytes> {
        Request::get(url).body(Bytes::new()).unwrap()
    }

    #[tokio::test]
    async fn request_names_the_host_without_its_user() {
        let (port, served) = serve("HTTP/1.1 201 Created\r\ncontent-length: 2\r\n\r\nok").await;
        let answer =
            send_to_web(&TcpNetwork::default(), get(format!("http://ann:pw@127.0.0.1:{port}?x=1")), 2, |_| true)
                .await
                .unwrap();
        assert_eq!((answer.status().as_u16(), &answer.body()[..]), (201, &b"ok"[..]));
        let request = served.await.unwrap();
        assert!(request.starts_with("GET /?x=1 HTTP/1.1\r\n"), "{request}");
        assert!(request.contains(&format!("host: 127.0.0.1:{port}\r\n")), "{request}");
    }

    #[tokio::test]
    async fn forbidden_address_gets_no_connection() {
        let (port, served) = serve("").await;
        let error = send_to_web(&TcpNetwork::default(), get(format!("http://localhost:{port}")), 2, |_| false)
            .await
            .unwrap_err();
        assert!(matches!(error, WebError::Connection(ConnectError::ForbiddenAddress { .. })), "{error}");
        assert!(!served.is_finished());
    }

    #[tokio::test]
    async fn too_large_answer_is_refused() {
        let (port, _) = serve("HTTP/1.1 200 OK\r\n\r\nlong").await;
        let error = send_to_web(&TcpNetwork::default(), get(format!("http://127.0.0.1:{port}")), 3, |_| true)
            .await
            .unwrap_err();
        assert!(matches!(error, WebError::TooLarge(3)), "{error}");
    }
}
