//! Authenticates nodes, operators and clients by their certificates.
//!
//! A certificate's subject names its holder: CN is the name, OU the [`Role`], O the cluster. [`Tls`] holds this
//! process's certificate, accepts and opens connections, and reloads the files when they change. [`Authority`] is a
//! certificate authority (CA) for users who don't have their own. Without TLS, operators show an [`OperatorSecret`].
//!
//! *Invariant:* the handshake accepts every client certificate. It is verified afterwards, yielding a [`Caller`], so
//! that the server can reject each call with a reason, which a failed handshake couldn't convey.

mod authority;
mod connecting;
mod expiry;
mod identity;
mod pem;
mod public;
mod reloaded;
mod revocable;
mod secret;
mod subject;
#[cfg(test)]
mod tests;
mod token;
mod verifying;

use std::{
    collections::HashMap,
    error::Error,
    fmt, io,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use rustls::{
    ClientConfig, ServerConfig,
    client::danger::ServerCertVerifier as _,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{Acceptor, danger::ClientCertVerifier},
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, TlsConnector, client, server};

pub use self::{
    authority::{Authority, Issued, write_secret},
    expiry::{CertificateExpiry, CertificateUse},
    public::WebTrust,
    revocable::{Credentials, Revocable},
    secret::{MalformedSecret, OperatorSecret},
    subject::{Role, Subject},
    token::has_token_form,
};
use self::{
    identity::Identity,
    public::PublicServer,
    reloaded::{Certified, Reloaded},
    revocable::PeerChain,
    verifying::{AnyClient, Nodes},
};

/// Application protocols, for ALPN. gRPC needs the first one.
const ALPN: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// The error for an unusable certificate, key, revocation list or secret.
#[derive(Debug, thiserror::Error)]
#[error("{place}: {what}")]
pub struct TlsError {
    /// The file or directory, sometimes with a line number.
    place: String,
    what: String,
}

impl TlsError {
    fn new(path: &Path, what: impl ToString) -> Self {
        Self { place: name(path), what: what.to_string() }
    }

    fn in_line(path: &Path, line: usize, what: &str) -> Self {
        Self { place: format!("{}, line {line}", name(path)), what: what.to_owned() }
    }

    /// Returns a `map_err` closure for a failure to read `path`.
    fn reading(path: &Path) -> impl FnOnce(io::Error) -> Self {
        |error| match error.kind() {
            io::ErrorKind::PermissionDenied => Self::new(path, "the user that runs this program may not read it"),
            _ => Self::new(path, error),
        }
    }

    /// Returns a `map_err` closure that attributes an error to `path`.
    fn at<E: ToString>(path: &Path) -> impl FnOnce(E) -> Self {
        |error| Self::new(path, error)
    }
}

/// Formats `path` for error messages. Redacts it if the user passed PEM content instead of a path, because the content
/// may include a private key.
fn name(path: &Path) -> String {
    let path = path.display().to_string();
    match path.contains("-----BEGIN") {
        true => "the certificate's content was given, and not the path of its file".to_owned(),
        false => path,
    }
}

/// The error for a server certificate that this process, as the client, has rejected.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CertificateRefused(String);

impl CertificateRefused {
    /// Searches the source chain of `error` for a `CertificateRefused`.
    #[must_use]
    pub fn cause_of<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a Self> {
        let mut causes = std::iter::successors(Some(error), |error| (**error).source());
        // `io::Error::source` skips the error that it wraps.
        causes.find_map(|error| error.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref())
    }
}

/// The result of authenticating a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    /// This node has no TLS, so the connection doesn't identify the caller.
    Anybody,
    /// The caller's certificate is valid.
    Known(Subject),
    /// The caller has no valid certificate, for this reason.
    Unknown(String),
}

/// This process's TLS configuration: its certificate and the CAs that it trusts. Reloaded when the files change.
pub struct Tls {
    own: Reloaded<Loaded>,
    /// The certificate for this node's public host names, if there is one.
    public: Option<Reloaded<PublicServer>>,
}

/// Capacity of the cache of verified tokens. A full cache is cleared.
const TOKENS_MAX: usize = 4_096;

/// The state built from one version of the certificate files.
struct Loaded {
    /// Cache of verified bearer tokens. A reload discards it, so that revocations take effect.
    tokens: Mutex<HashMap<String, Subject>>,
    own: Option<Subject>,
    /// The earliest expiry among the CAs in the chain of `own`, in Unix seconds.
    authority_until_s: Option<i64>,
    server: Option<Arc<ServerConfig>>,
    client: Arc<ClientConfig>,
    callers: Arc<dyn ClientCertVerifier>,
    nodes: Arc<Nodes>,
}

impl Tls {
    /// Reads `path`: a PEM file with a certificate, its key and the CA certificate, or a directory of PEM files.
    ///
    /// # Errors
    /// If a part is missing, the key doesn't match the certificate, or the key file is world-accessible.
    pub fn read(path: &Path) -> Result<Self, TlsError> {
        Ok(Self { own: Reloaded::read(path)?, public: None })
    }

    /// Adds a certificate for public host names. Connections whose SNI matches it use it, and aren't asked for a client
    /// certificate. `path` is a PEM file with the certificate and its key, or a directory of PEM files.
    ///
    /// # Errors
    /// If a part is missing, the key doesn't match the certificate, or the key file is world-accessible.
    pub fn with_public(self, path: &Path) -> Result<Self, TlsError> {
        Ok(Self { public: Some(Reloaded::read(path)?), ..self })
    }

    /// Returns the subject of this process's certificate, or `None` if the files contain no private key.
    #[must_use]
    pub fn own(&self) -> Option<Subject> {
        self.own.current().own.clone()
    }

    /// Returns the expiry times of this process's own, CA and public certificates.
    #[must_use]
    pub fn expiries(&self) -> Vec<CertificateExpiry> {
        let own = self.own.current();
        let public = self.public.as_ref().map(|public| public.current().until_s);
        let expiries = [
            (CertificateUse::Own, own.own.as_ref().map(|own| own.until_s)),
            (CertificateUse::Authority, own.authority_until_s),
            (CertificateUse::Public, public),
        ];
        expiries
            .into_iter()
            .filter_map(|(used_as, until_s)| Some(CertificateExpiry { used_as, until_s: until_s? }))
            .collect()
    }

    /// Creates a bearer token for the holder of this process's certificate. The token expires after `lasts`, or with
    /// the certificate if that is sooner.
    ///
    /// # Errors
    /// If there is no key, or tokens can't be signed with its algorithm.
    pub fn token(&self, lasts: Duration) -> Result<(String, Subject), TlsError> {
        let path = &self.own.path;
        let own = Identity::read(path)?.own;
        let own = own.ok_or_else(|| TlsError::new(path, "there is no private key"))?;
        let until = UnixTime::now().as_secs().saturating_add(lasts.as_secs());
        let until_s = own.subject.until_s.min(i64::try_from(until).unwrap_or(i64::MAX));
        let token = token::make(&own, until_s).map_err(TlsError::at(path))?;
        Ok((token, Subject { until_s, ..own.subject }))
    }

    /// Accepts a TLS connection, and returns the caller.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn accept<S>(self: &Arc<Self>, stream: S) -> io::Result<(Revocable<server::TlsStream<S>>, Caller)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let now = self.own.current();
        let server = now.server.clone().ok_or_else(|| io::Error::other("there is no certificate to show"))?;
        let stream = match &self.public {
            None => TlsAcceptor::from(server).accept(stream).await?,
            Some(public) => {
                let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
                let public = public.current();
                let is_public = start.client_hello().server_name().is_some_and(|name| public.is_for(name));
                start.into_stream(if is_public { public.server.clone() } else { server }).await?
            }
        };
        let chain = stream.get_ref().1.peer_certificates();
        let caller = now.caller(chain, UnixTime::now());
        let peer = chain.filter(|_| matches!(caller, Caller::Known(_))).map(|chain| PeerChain::Client(chain.to_vec()));
        Ok((Revocable::new(stream, self.clone(), now, peer), caller))
    }

    /// Performs the client handshake on `stream` with the node at `host`, a name or an IP address.
    ///
    /// # Errors
    /// If the handshake fails, or the other end isn't a node of this cluster.
    pub async fn connect<S>(self: &Arc<Self>, host: &str, stream: S) -> io::Result<Revocable<client::TlsStream<S>>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        // An IPv6 zone, as in `fe80::1%eth0`, isn't part of the server name.
        let host = host.split('%').next().unwrap_or(host);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let now = self.own.current();
        let connected = TlsConnector::from(now.client.clone()).connect(name.clone(), stream).await;
        let stream = connected.map_err(|error| match error.get_ref().and_then(|error| error.downcast_ref()) {
            // Removes the words "unexpected error" that rustls puts in front of the reason.
            Some(rustls::Error::General(why)) => io::Error::other(CertificateRefused(why.clone())),
            _ => error,
        })?;
        let peer = stream.get_ref().1.peer_certificates().map(|chain| PeerChain::Server(chain.to_vec(), name));
        Ok(Revocable::new(stream, self.clone(), now, peer))
    }
}

#[expect(
    deprecated,
    reason = "its successor, for keys that outlive quantum computers, has a C library that takes minutes to build"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tls").field(&self.own.path).finish()
    }
}

impl Certified for Loaded {
    fn read(path: &Path) -> Result<Self, TlsError> {
        Self::new(&Identity::read(path)?).map_err(TlsError::at(path))
    }

    fn until(&self) -> Option<String> {
        self.own.as_ref().map(Subject::until)
    }
}

impl Loaded {
    fn new(identity: &Identity) -> Result<Self, String> {
        let text = |error: rustls::Error| error.to_string();
        let provider = provider();
        let own = identity.own.as_ref().map(|own| own.subject.clone());
        let callers = verifying::callers(identity, provider.clone())?;
        let nodes = Arc::new(Nodes::new(identity, provider.clone())?);
        let client = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
        let client = client.map_err(text)?.dangerous().with_custom_certificate_verifier(nodes.clone());
        let mut client = match &identity.own {
            Some(own) => client.with_client_auth_cert(own.chain.clone(), own.key.clone_key()).map_err(text)?,
            None => client.with_no_client_auth(),
        };
        client.alpn_protocols = vec![ALPN[0].to_vec()];
        let server = match &identity.own {
            None => None,
            Some(own) => {
                let server = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
                let server = server.map_err(text)?.with_client_cert_verifier(Arc::new(AnyClient(callers.clone())));
                let mut server = server.with_single_cert(own.chain.clone(), own.key.clone_key()).map_err(text)?;
                server.alpn_protocols = ALPN.map(<[u8]>::to_vec).to_vec();
                Some(Arc::new(server))
            }
        };
        let authority_until_s =
            identity.own.as_ref().and_then(|own| expiry::of_authorities(own, &identity.authorities));
        Ok(Self { tokens: Mutex::default(), own, authority_until_s, server, client: Arc::new(client), callers, nodes })
    }

    /// Verifies the certificate chain of the server `name`, leaf first, as a handshake at `now` would.
    fn verify_node(
        &self,
        chain: &[CertificateDer<'static>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), String> {
        let (leaf, intermediates) = chain.split_first().ok_or("no certificate was shown")?;
        self.nodes.verify_server_cert(leaf, intermediates, name, &[], now).map(drop).map_err(|error| match error {
            rustls::Error::General(why) => why,
            error => error.to_string(),
        })
    }

    fn bearer(&self, token: &str, now: UnixTime) -> Caller {
        let known = || self.tokens.lock().unwrap_or_else(PoisonError::into_inner);
        let holds = |subject: &Subject| u64::try_from(subject.until_s).is_ok_and(|until_s| until_s > now.as_secs());
        if let Some(subject) = known().get(token).filter(|subject| holds(subject)) {
            return Caller::Known(subject.clone());
        }
        let (chain, until_s) = match token::read(token, now) {
            Ok(read) => read,
            Err(why) => return Caller::Unknown(why),
        };
        let subject = match self.caller(Some(&chain), now) {
            Caller::Known(subject) => Subject { until_s: subject.until_s.min(until_s), ..subject },
            unknown => return unknown,
        };
        if subject.role == Some(Role::Node) {
            return Caller::Unknown("nodes have to show their certificates, and no token".to_owned());
        }
        let mut known = known();
        if known.len() >= TOKENS_MAX {
            known.clear();
        }
        known.insert(token.to_owned(), subject.clone());
        Caller::Known(subject)
    }

    /// Verifies the certificate chain `shown`, leaf first, and checks that it belongs to this cluster.
    fn caller(&self, shown: Option<&[CertificateDer<'static>]>, now: UnixTime) -> Caller {
        let Some((shown, intermediates)) = shown.and_then(<[_]>::split_first) else {
            return Caller::Unknown("no certificate was shown".to_owned());
        };
        let known = Subject::of(shown).and_then(|subject| {
            let verified = self.callers.verify_client_cert(shown, intermediates, now);
            verified.map_err(|error| format!("the certificate of {subject} {}", verifying::describe_error(&error)))?;
            match &self.own {
                Some(own) if own.cluster != subject.cluster => {
                    Err(format!("the certificate of {subject} is for the cluster {:?}", subject.cluster))
                }
                _ => Ok(subject),
            }
        });
        known.map_or_else(Caller::Unknown, Caller::Known)
    }
}
