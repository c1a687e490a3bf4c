//! Sends HTTP requests to servers outside the cluster, such as identity providers and payment services.

use std::{error::Error, io, net::IpAddr, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::{
    Request, Response, Uri,
    client::conn::http1,
    header::{HOST, HeaderValue, USER_AGENT},
};
use hyper_util::rt::TokioIo;
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};

use crate::{Io, Network};

/// How long to try one of a host's addresses. In some networks, those of IPv6 lead nowhere.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// Why a request to a web server has no answer.
#[derive(Debug, thiserror::Error)]
pub enum WebError {
    #[error("a URL begins with http:// or https://, and names a host")]
    NotWeb,
    /// The caller refuses all addresses of the host.
    #[error("{host} has the address {address}, to which no connection is allowed")]
    ForbiddenAddress { host: String, address: IpAddr },
    #[error(transparent)]
    Connection(#[from] io::Error),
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
pub async fn send_to_web(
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
        true => Box::new(replicator_tls::connect_to_web(host, stream).await?),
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

/// Connects to the first of a host's addresses that answers.
pub(crate) async fn connect(
    host: &str,
    port: u16,
    may_connect: impl Fn(IpAddr) -> bool,
) -> Result<Box<dyn Io>, WebError> {
    let (mut failure, mut forbidden) = (None, None);
    for address in lookup_host((host, port)).await? {
        if !may_connect(address.ip()) {
            forbidden = Some(address.ip());
            continue;
        }
        match timeout(CONNECT_MAX, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(Box::new(stream)),
            Ok(Err(error)) => failure = Some(error),
            Err(_) => failure = Some(io::ErrorKind::TimedOut.into()),
        }
    }
    Err(match (failure, forbidden) {
        (None, Some(address)) => WebError::ForbiddenAddress { host: host.to_owned(), address },
        (failure, _) => failure.unwrap_or_else(|| io::ErrorKind::AddrNotAvailable.into()).into(),
    })
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;
    use crate::TcpNetwork;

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
        assert!(matches!(error, WebError::ForbiddenAddress { .. }), "{error}");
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
