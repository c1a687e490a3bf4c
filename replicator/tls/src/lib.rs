//! Authenticates nodes, operators and clients by their certificates.
//!
//! A certificate's subject names its holder: CN is the name, OU the [`Role`], O the cluster. [`Tls`] holds this
//! process's certificate, accepts and opens connections, and reloads the files when they change. [`Authority`] is a
//! certificate authority (CA) for users who don't have their own.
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
mod subject;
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

/// The error for an unusable certificate, key or revocation list.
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
    /// This node has no TLS, so callers aren't authenticated.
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

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt as _};

    use tempfile::TempDir;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// Makes an authority, and a certificate for each of these names.
    fn authority(names: &[(&str, Role)]) -> (TempDir, Authority) {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::make(dir.path(), "chat").unwrap();
        for &(name, role) in names {
            authority.issue(name, role, &[], 1).unwrap();
        }
        (dir, authority)
    }

    fn read(dir: &TempDir, name: &str) -> Arc<Tls> {
        Arc::new(Tls::read(&dir.path().join(name)).unwrap())
    }

    impl Tls {
        fn bearer(&self, token: &str) -> Caller {
            self.own.current().bearer(token, UnixTime::now())
        }
    }

    /// Connects a client to a node. Returns the client's result, and the caller that the node saw.
    async fn meet(node: &Arc<Tls>, client: &Arc<Tls>) -> (io::Result<()>, Option<Caller>) {
        let (here, there) = tokio::io::duplex(1 << 14);
        let (accepted, connected) = tokio::join!(node.accept(here), client.connect("fe80::1%eth0", there));
        (connected.map(drop), accepted.ok().map(|(_, caller)| caller))
    }

    #[tokio::test]
    async fn client_and_server_authenticate_each_other() {
        let (dir, _) = authority(&[("n1", Role::Node), ("n2", Role::Node), ("ann", Role::Client)]);
        let [n1, n2, ann] = ["n1.pem", "n2.pem", "ann.pem"].map(|name| read(&dir, name));
        for (client, role) in [(&n2, Role::Node), (&ann, Role::Client)] {
            let (connected, caller) = meet(&n1, client).await;
            connected.expect("a node is believed at whatever address");
            let Some(Caller::Known(subject)) = caller else { panic!("{caller:?}") };
            assert_eq!((subject.role, Some(subject)), (Some(role), client.own()));
        }
        let (connected, _) = meet(&ann, &n1).await;
        assert!(connected.unwrap_err().to_string().contains("client \"ann\" is no node's"));
    }

    #[tokio::test]
    async fn clients_with_invalid_certificates_are_unknown_with_a_reason() {
        let (dir, authority_here) = authority(&[("n1", Role::Node), ("ann", Role::Client)]);
        let (elsewhere, _) = authority(&[("eve", Role::Operator)]);
        // Eve trusts this cluster's authority, but her own certificate is from another one.
        let eve = fs::read_to_string(elsewhere.path().join("eve.pem")).unwrap();
        let (own, _) = eve.rsplit_once("-----BEGIN CERTIFICATE-----").unwrap();
        let trusted = fs::read_to_string(dir.path().join("authority.pem")).unwrap();
        let both = elsewhere.path().join("both.pem");
        fs::write(&both, format!("{own}{trusted}")).unwrap();
        fs::set_permissions(&both, fs::Permissions::from_mode(0o600)).unwrap();
        let n1 = read(&dir, "n1.pem");
        let why = async |n1: &Arc<Tls>, client: &Arc<Tls>| match meet(n1, client).await {
            (Ok(()), Some(Caller::Unknown(why))) => why,
            other => panic!("{other:?}"),
        };
        assert_eq!(
            why(&n1, &read(&elsewhere, "both.pem")).await,
            "the certificate of operator \"eve\" is of another authority"
        );
        assert_eq!(why(&n1, &read(&dir, "authority.pem")).await, "no certificate was shown");

        let ann = read(&dir, "ann.pem");
        let shown = Identity::read(&dir.path().join("ann.pem")).unwrap().own.unwrap().chain;
        let tomorrow = UnixTime::since_unix_epoch(Duration::from_secs(ann.own().unwrap().until_s as u64 + 1));
        let late = n1.own.current().caller(Some(&shown), tomorrow);
        assert_eq!(late, Caller::Unknown("the certificate of client \"ann\" has expired".to_owned()));
        authority_here.revoke("ann").unwrap();
        assert_eq!(why(&read(&dir, "n1.pem"), &ann).await, "the certificate of client \"ann\" was revoked");
    }

    #[tokio::test]
    async fn revocation_ends_only_the_open_connections_of_that_name() {
        // Whether the node can still read, the node can still write, and the client can still write.
        for (revoked, expected) in [
            ("ann", [false, false, true]),
            ("bob", [false, false, true]),
            ("n1", [true, true, false]),
            ("cy", [true, true, true]),
        ] {
            let names = [("n1", Role::Node), ("ann", Role::Client), ("bob", Role::Operator), ("cy", Role::Client)];
            let (dir, authority) = authority(&names);
            let [n1, ann, bob] = ["n1.pem", "ann.pem", "bob.pem"].map(|name| read(&dir, name));
            let (here, there) = tokio::io::duplex(1 << 14);
            let (accepted, connected) = tokio::join!(n1.accept(here), ann.connect("n1", there));
            let ((mut server, _), mut client) = (accepted.unwrap(), connected.unwrap());
            let token = bob.token(Duration::from_hours(1)).unwrap().0;
            assert!(matches!(server.credentials().accept_token(&token), Caller::Known(_)));
            client.write_all(b"before").await.unwrap();

            authority.revoke(revoked).unwrap();
            n1.own.check_next_time();
            ann.own.check_next_time();
            let (read, written) = (server.read_u8().await, server.write_u8(0).await);
            assert_eq!([read.is_ok(), written.is_ok(), client.write_u8(0).await.is_ok()], expected, "{revoked}");
        }
    }

    #[test]
    fn token_authenticates_as_its_certificate_holder() {
        let (dir, authority) = authority(&[("n1", Role::Node), ("ann", Role::Client), ("bob", Role::Operator)]);
        let [n1, ann, bob] = ["n1.pem", "ann.pem", "bob.pem"].map(|name| read(&dir, name));
        let hour = Duration::from_hours(1);
        let (token, subject) = ann.token(hour).unwrap();
        assert_eq!(n1.bearer(&token), Caller::Known(subject.clone()));
        assert!(has_token_form(&token));
        assert!(subject.until_s < ann.own().unwrap().until_s);
        assert_eq!(ann.token(72 * hour).unwrap().1.until_s, ann.own().unwrap().until_s, "not longer than that");

        let refused = |token: &str, why: &str| match n1.bearer(token) {
            Caller::Unknown(told) => assert!(told.contains(why), "{told}"),
            known => panic!("{known:?}"),
        };
        refused(&n1.token(hour).unwrap().0, "nodes have to show");
        refused(&ann.token(Duration::ZERO).unwrap().0, "has expired");
        refused("secret", "is none that");
        // Two forged tokens: one has the claims of another token, and the other has Bob's certificate with Ann's
        // signature.
        let parts: Vec<&str> = token.split('.').collect();
        let longer = ann.token(2 * hour).unwrap().0;
        let longer: Vec<&str> = longer.split('.').collect();
        refused(&[parts[0], longer[1], parts[2]].join("."), "isn't signed by");
        let of_bob = bob.token(hour).unwrap().0;
        refused(&[of_bob.split('.').next().unwrap(), parts[1], parts[2]].join("."), "isn't signed by");
        authority.revoke("ann").unwrap();
        let refused = read(&dir, "n1.pem").bearer(&token);
        assert_eq!(refused, Caller::Unknown("the certificate of client \"ann\" was revoked".to_owned()));
    }

    #[test]
    fn revocation_covers_all_certificates_of_a_name() {
        let (dir, authority) = authority(&[("n1", Role::Node), ("ann", Role::Operator)]);
        let file = dir.path().join("ann.pem");
        let issue = || authority.issue("ann", Role::Operator, &[], 1).unwrap();
        let token = || Tls::read(&file).unwrap().token(Duration::from_hours(1)).unwrap().0;
        // The first certificate is missing from the list of issued ones, as if it were older than the list. The second
        // one's file has been deleted, as if it had been given to its owner.
        let mut tokens = vec![token()];
        fs::remove_file(file.with_extension("issued")).unwrap();
        issue();
        tokens.push(token());
        fs::remove_file(&file).unwrap();
        issue();
        tokens.push(token());
        fs::remove_file(&file).unwrap();
        authority.revoke("ann").unwrap();
        let revoked = Caller::Unknown("the certificate of operator \"ann\" was revoked".to_owned());
        assert_eq!(tokens.iter().map(|token| read(&dir, "n1.pem").bearer(token)).collect::<Vec<_>>(), vec![revoked; 3]);
        assert!(authority.revoke("ann").unwrap_err().to_string().contains("no such certificate"));
        issue();
        assert!(matches!(read(&dir, "n1.pem").bearer(&token()), Caller::Known(_)));
    }

    #[test]
    fn authority_in_utf16_issues_certificates() {
        let (dir, _) = authority(&[("ann", Role::Client)]);
        for file in fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path()) {
            let text = format!("\u{feff}{}", fs::read_to_string(&file).unwrap().replace('\n', "\r\n"));
            fs::write(file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
        }
        let issued = Authority::open(dir.path()).unwrap().issue("ann", Role::Client, &[], 1).unwrap();
        Tls::read(&issued.file).unwrap();
    }

    #[tokio::test]
    async fn authority_can_be_replaced_without_downtime() {
        let nodes = [("n1", Role::Node), ("n2", Role::Node)];
        let (old, new) = (authority(&[nodes[0], nodes[1], ("ann", Role::Client)]), authority(&nodes));
        // The new authority's certificates must stay valid although the nodes have the old one's revocation list.
        let revoked = fs::read(old.1.revoke("ann").unwrap()).unwrap();
        let steps = tempfile::tempdir().unwrap();
        fs::write(steps.path().join("revoked.pem"), revoked).unwrap();
        let file = |of: &TempDir, name: &str| fs::read_to_string(of.path().join(format!("{name}.pem"))).unwrap();
        let step = |of: &TempDir, name: &str, other: Option<&TempDir>| {
            let path = steps.path().join("step.pem");
            fs::write(&path, file(of, name) + &other.map_or_else(String::new, |other| file(other, "authority")))
                .unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            Arc::new(Tls::read(&path).unwrap())
        };
        let (old, new) = (&old.0, &new.0);
        // The nodes are reconfigured one after the other, so a node in each phase must reach one in the phase before.
        let phases = [(old, None), (old, Some(new)), (new, Some(old)), (new, None)];
        for pair in phases.windows(2) {
            let [n1, n2] = [("n1", pair[0]), ("n2", pair[1])].map(|(name, (of, other))| step(of, name, other));
            for (one, other) in [(&n1, &n2), (&n2, &n1), (&n2, &n2)] {
                let (connected, caller) = meet(one, other).await;
                assert!(matches!((&connected, &caller), (Ok(()), Some(Caller::Known(_)))), "{connected:?} {caller:?}");
            }
        }
    }

    #[test]
    fn incomplete_authority_is_never_overwritten() {
        for file in ["authority.pem", "authority.key"] {
            let (dir, _) = authority(&[]);
            fs::remove_file(dir.path().join(file)).unwrap();
            assert!(Authority::is_in(dir.path()), "without {file}");
            let error = Authority::open(dir.path()).err().expect("a part is missing").to_string();
            assert!(error.contains(file), "{error}");
        }
    }

    #[test]
    fn expiries_name_each_certificate_in_use() {
        let (dir, _) = authority(&[("n1", Role::Node)]);
        let n1 = read(&dir, "n1.pem");
        let root = Subject::of(&pem::certificate(&dir.path().join("authority.pem")).unwrap()).unwrap();
        let expiry = |used_as, until_s| CertificateExpiry { used_as, until_s };
        let expected =
            [expiry(CertificateUse::Own, n1.own().unwrap().until_s), expiry(CertificateUse::Authority, root.until_s)];
        assert_eq!(n1.expiries(), expected);
        assert_eq!(read(&dir, "authority.pem").expiries(), [], "an operator's list of authorities isn't shown");
    }

    #[test]
    fn replaced_certificate_file_is_reloaded() {
        let (dir, authority) = authority(&[("n1", Role::Node)]);
        let n1 = read(&dir, "n1.pem");
        let until = n1.own().unwrap().until_s;
        fs::write(dir.path().join("n1.pem"), "half a cert").unwrap();
        n1.own.check_next_time();
        assert_eq!(n1.own().unwrap().until_s, until, "what can't be used changes nothing");
        fs::remove_file(dir.path().join("n1.pem")).unwrap();
        authority.issue("n1", Role::Node, &[], 9).unwrap();
        n1.own.check_next_time();
        assert!(n1.own().unwrap().until_s > until);
    }

    #[test]
    fn common_certificate_file_layouts_are_accepted() {
        let (dir, _) = authority(&[("n1", Role::Node)]);
        let text = fs::read_to_string(dir.path().join("n1.pem")).unwrap();
        let parts: Vec<&str> = text
            .split_inclusive("-----\n")
            .collect::<Vec<_>>()
            .chunks(2)
            .map(|part| part.concat())
            .map(String::leak)
            .map(|part| &*part)
            .collect();
        let [key, own, root] = parts[..] else { panic!("{text}") };
        let folder = dir.path().join("secret");
        fs::create_dir(&folder).unwrap();
        let write = |name: &str, text: &str| {
            fs::write(folder.join(name), text).unwrap();
            fs::set_permissions(folder.join(name), fs::Permissions::from_mode(0o640)).unwrap();
        };
        // Uses cert-manager's file names. One file has a byte order mark and Windows line ends.
        write("ca.crt", root);
        write("tls.crt", &format!("\u{feff}{}", own.replace('\n', "\r\n")));
        write("tls.key", key);
        write("notes.txt", "not read");
        assert_eq!(Tls::read(&folder).unwrap().own().unwrap().name, "n1");
        fs::set_permissions(folder.join("tls.key"), fs::Permissions::from_mode(0o644)).unwrap();
        let error = Tls::read(&folder).unwrap_err().to_string();
        assert!(error.contains("tls.key") && error.contains("chmod"), "{error}");
        let wrong = |what: &str| {
            let error = Tls::read(&folder).unwrap_err().to_string();
            assert!(error.contains(what), "{error}");
        };
        write("tls.key", "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMA==\n-----END ENCRYPTED PRIVATE KEY-----\n");
        wrong("password");
        write("tls.key", key);
        fs::remove_file(folder.join("ca.crt")).unwrap();
        wrong("authority is missing");
        fs::remove_file(folder.join("tls.crt")).unwrap();
        wrong("but no certificate");
    }
}
