//! TLS with publicly trusted certificates: this node's certificate for browsers, and connections to other web servers.

use std::{
    io,
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    pki_types::{CertificateDer, ServerName, UnixTime, pem::PemObject as _},
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsConnector, client};
use x509_parser::{
    extensions::{GeneralName, ParsedExtension},
    oid_registry::OID_PKIX_ACCESS_DESCRIPTOR_CA_ISSUERS,
    prelude::{FromDer as _, X509Certificate},
};

use crate::{
    ALPN, TlsError,
    identity::{CertificateFiles, OwnCertificate, check_secret, find_own},
    pem, provider,
    reloaded::Certified,
};

/// How long the system's trust store is cached.
const AUTHORITIES_AGE_MAX: Duration = Duration::from_secs(600);

/// The certificate for this node's public host names. For these names the node requests no client certificate, because
/// browsers would then show a dialog.
pub(crate) struct PublicServer {
    names: Vec<String>,
    until: String,
    /// When the certificate expires, in seconds since 1970.
    pub(crate) until_s: i64,
    pub(crate) server: Arc<ServerConfig>,
}

impl Certified for PublicServer {
    fn read(path: &Path) -> Result<Self, TlsError> {
        let OwnCertificate { subject, chain, key } = read(path)?;
        let names = names_of(&chain[0]).map_err(TlsError::at(path))?;
        if names.is_empty() {
            let what = "the certificate has no host name among its subjectAltName entries, so no browser would accept \
                        it; for `openssl req`, add `-addext subjectAltName=DNS:NAME`";
            return Err(TlsError::new(path, what));
        }
        let now = i64::try_from(UnixTime::now().as_secs()).unwrap_or(i64::MAX);
        if let Some(problem) = find_problem(&chain, now).map_err(TlsError::at(path))? {
            tracing::warn!(path = %path.display(), "browsers may refuse the certificate in public_identity: {problem}");
        }
        let server = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let server = server.map_err(TlsError::at(path))?.with_no_client_auth();
        let mut server = server.with_single_cert(chain, key).map_err(TlsError::at(path))?;
        server.alpn_protocols = ALPN.map(<[u8]>::to_vec).to_vec();
        Ok(Self { names, until: subject.until(), until_s: subject.until_s, server: Arc::new(server) })
    }

    fn until(&self) -> Option<String> {
        Some(self.until.clone())
    }
}

impl PublicServer {
    /// Whether the certificate is valid for the host name that a client has requested.
    pub(crate) fn is_for(&self, name: &str) -> bool {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        let parent = name.split_once('.').map(|(_, parent)| parent);
        self.names.iter().any(|own| *own == name || own.strip_prefix("*.").is_some_and(|own| Some(own) == parent))
    }
}

/// Reads a certificate, its key and its intermediates. Accepts the layouts of certbot and cert-manager, which use
/// several files and may repeat a certificate.
fn read(path: &Path) -> Result<OwnCertificate, TlsError> {
    let CertificateFiles { certificates: all, mut keys, without_pem, .. } = CertificateFiles::read(path)?;
    let mut certificates = Vec::new();
    for certificate in all {
        if !certificates.contains(&certificate) {
            certificates.push(certificate);
        }
    }
    if let Some(file) = without_pem.filter(|_| certificates.is_empty() || keys.is_empty()) {
        return Err(pem::missing(&file));
    }
    let without_key = "there is no private key; give the folder that contains the certificate and its key";
    let (key, file) = keys.pop().ok_or_else(|| TlsError::new(path, without_key))?;
    check_secret(&file)?;
    find_own(&certificates, key).map_err(TlsError::at(path))
}

/// Returns why browsers may reject the leaf certificate `chain[0]`, if there is a reason. `now_s` is in Unix seconds.
fn find_problem(chain: &[CertificateDer<'_>], now_s: i64) -> Result<Option<&'static str>, String> {
    let parsed: Result<Vec<_>, _> = chain.iter().map(|one| X509Certificate::from_der(one)).collect();
    let parsed: Vec<_> = parsed.map_err(|error| error.to_string())?.into_iter().map(|(_, parsed)| parsed).collect();
    let own = &parsed[0];
    if own.validity().not_after.timestamp() < now_s {
        return Ok(Some("it has expired"));
    }
    if own.validity().not_before.timestamp() > now_s {
        return Ok(Some("it isn't valid yet, or this computer's clock is wrong"));
    }
    // Only warn about a missing issuer if the leaf has a `caIssuers` URL, as those from public CAs do. A private CA may
    // issue directly from its root, which needn't be in the file.
    let names_issuer = own.extensions().iter().any(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityInfoAccess(access) => {
            access.iter().any(|access| access.access_method == OID_PKIX_ACCESS_DESCRIPTOR_CA_ISSUERS)
        }
        _ => false,
    });
    let has_issuer = parsed.iter().any(|other| other.subject().as_raw() == own.issuer().as_raw());
    let is_incomplete = names_issuer && !has_issuer;
    Ok(is_incomplete
        .then_some("the intermediate certificate is missing; use the authority's full chain, fullchain.pem"))
}

/// Returns the DNS names in a certificate.
fn names_of(certificate: &CertificateDer<'_>) -> Result<Vec<String>, String> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|error| error.to_string())?;
    let names = parsed.subject_alternative_name().map_err(|error| error.to_string())?;
    let names = names.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    Ok(names.collect())
}

/// The CAs that are trusted for connections to web servers. Defaults to the system's trust store.
#[derive(Clone, Default)]
pub struct WebTrust(Option<Arc<ClientConfig>>);

impl WebTrust {
    /// Trusts the authorities in the PEM file `bundle`, besides those of the system.
    ///
    /// # Errors
    /// If the file can't be read, or has no certificate.
    pub fn with_bundle(bundle: &Path) -> Result<Self, TlsError> {
        let certificates = pem::read(bundle)?.into_iter().filter_map(|(kind, der)| CertificateDer::from_pem(kind, der));
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates);
        if roots.is_empty() {
            return Err(TlsError::new(bundle, "there is no certificate in it"));
        }
        Ok(Self(Some(build_web_config(roots).map_err(TlsError::at(bundle))?)))
    }

    /// Opens a TLS connection to a web server.
    ///
    /// # Errors
    /// If the handshake fails, or the server's certificate comes from no trusted authority.
    pub async fn connect<S>(&self, host: &str, stream: S) -> io::Result<client::TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        TlsConnector::from(self.0.clone().map_or_else(web_config, Ok)?).connect(name, stream).await
    }
}

/// Returns the default client configuration for web servers. Reloads the system's trust store after
/// [`AUTHORITIES_AGE_MAX`].
fn web_config() -> io::Result<Arc<ClientConfig>> {
    static LAST_READ: Mutex<Option<(Instant, Arc<ClientConfig>)>> = Mutex::new(None);
    let mut last_read = LAST_READ.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((read, config)) = &*last_read
        && read.elapsed() < AUTHORITIES_AGE_MAX
    {
        return Ok(config.clone());
    }
    Ok(last_read.insert((Instant::now(), build_web_config(RootCertStore::empty())?)).1.clone())
}

/// Builds a client configuration that trusts `roots` and the system's trust store.
fn build_web_config(mut roots: RootCertStore) -> io::Result<Arc<ClientConfig>> {
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let config = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let config = config.map_err(io::Error::other)?.with_root_certificates(roots).with_no_client_auth();
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::PermissionsExt as _,
        time::{Duration, SystemTime},
    };

    use rcgen::{BasicConstraints, CertificateParams, CustomExtension, DnType, IsCa, Issuer, KeyPair};

    use super::*;
    use crate::{Authority, Caller, CertificateUse, Role, Tls};

    fn params(names: &[&str]) -> CertificateParams {
        CertificateParams::new(names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>()).unwrap()
    }

    /// Issues a certificate for these names, and writes it to a folder like certbot.
    fn issue(dir: &Path, names: &[&str]) -> CertificateDer<'static> {
        write(dir, params(names))
    }

    fn write(dir: &Path, params: CertificateParams) -> CertificateDer<'static> {
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        for (file, text) in [("fullchain.pem", certificate.pem()), ("cert.pem", certificate.pem())] {
            fs::write(dir.join(file), text).unwrap();
        }
        fs::write(dir.join("privkey.pem"), key.serialize_pem()).unwrap();
        fs::set_permissions(dir.join("privkey.pem"), fs::Permissions::from_mode(0o600)).unwrap();
        certificate.der().clone()
    }

    /// Connects like a browser that trusts only this certificate. Returns the caller that the node has identified.
    async fn open(node: &Arc<Tls>, trusted: &CertificateDer<'static>, name: &str) -> io::Result<Caller> {
        let mut roots = RootCertStore::empty();
        roots.add(trusted.clone()).unwrap();
        let config = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let config = config.unwrap().with_root_certificates(roots).with_no_client_auth();
        let (here, there) = tokio::io::duplex(1 << 14);
        let name = ServerName::try_from(name.to_owned()).unwrap();
        let connector = TlsConnector::from(Arc::new(config));
        let (accepted, connected) = tokio::join!(node.accept(here), connector.connect(name, there));
        connected?;
        accepted.map(|(_, caller)| caller)
    }

    #[tokio::test]
    async fn public_name_has_its_own_certificate_and_asks_for_none() {
        let (cluster, public) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let authority = Authority::make(cluster.path(), "shop").unwrap();
        authority.issue("n1", Role::Node, &["n1.internal".to_owned()], 1).unwrap();
        let first = issue(public.path(), &["shop.example", "*.shop.example"]);
        let n1 = Arc::new(Tls::read(&cluster.path().join("n1.pem")).unwrap().with_public(public.path()).unwrap());
        for name in ["shop.example", "www.shop.example"] {
            assert!(matches!(open(&n1, &first, name).await.unwrap(), Caller::Unknown(_)), "{name}");
        }
        assert!(open(&n1, &first, "a.b.shop.example").await.is_err());
        let root = pem::certificate(&cluster.path().join("authority.pem")).unwrap();
        assert!(open(&n1, &root, "n1.internal").await.is_ok(), "other names have the internal certificate");

        let uses: Vec<_> = n1.expiries().into_iter().map(|expiry| expiry.used_as).collect();
        assert_eq!(uses, [CertificateUse::Own, CertificateUse::Authority, CertificateUse::Public]);

        let renewed = issue(public.path(), &["shop.example"]);
        n1.public.as_ref().unwrap().check_next_time();
        assert!(open(&n1, &renewed, "shop.example").await.is_ok());
        assert!(open(&n1, &first, "shop.example").await.is_err());
    }

    #[test]
    fn self_signed_certificate_of_openssl_is_accepted() {
        let dir = tempfile::tempdir().unwrap();
        // `openssl req -x509` marks its certificates as those of an authority.
        let mut params = params(&["shop.internal"]);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = write(dir.path(), params);
        let own = read(dir.path()).unwrap();
        assert_eq!(own.chain, [certificate]);
        assert!(PublicServer::read(dir.path()).unwrap().is_for("shop.internal"));
    }

    #[test]
    fn unusable_public_certificates_are_refused_with_the_reason() {
        let dir = tempfile::tempdir().unwrap();
        let refused = |path: &Path, expected: &str| {
            let told = PublicServer::read(path).err().expect("it is unusable").to_string();
            assert!(told.contains(expected), "{told}");
        };
        issue(dir.path(), &[]);
        refused(dir.path(), "-addext subjectAltName=DNS:NAME");
        issue(dir.path(), &["shop.example"]);
        refused(&dir.path().join("fullchain.pem"), "no private key; give the folder");
        refused(&dir.path().join("privkey.pem"), "but no certificate");
        fs::write(dir.path().join("privkey.pem"), KeyPair::generate().unwrap().serialize_pem()).unwrap();
        refused(dir.path(), "none of the certificates belongs to the private key");
    }

    #[test]
    fn certificates_that_browsers_may_refuse_are_reported() {
        let now_s = UnixTime::now().as_secs() as i64;
        let problem = |params: CertificateParams, now_s| {
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            find_problem(&[certificate.der().clone()], now_s).unwrap()
        };
        assert_eq!(problem(params(&["shop.example"]), now_s), None);
        let long_ago = problem(params(&["shop.example"]), 0);
        assert!(long_ago.unwrap().contains("isn't valid yet"));
        let mut expired = params(&["shop.example"]);
        expired.not_after = (SystemTime::now() - Duration::from_hours(1)).into();
        assert_eq!(problem(expired, now_s), Some("it has expired"));
    }

    #[test]
    fn missing_intermediate_certificate_is_reported() {
        let key = KeyPair::generate().unwrap();
        let mut intermediate = params(&[]);
        intermediate.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = intermediate.self_signed(&key).unwrap();
        // Authority Information Access, with the address of the issuer's certificate: caIssuers, URI "a:".
        let access = b"\x30\x10\x30\x0e\x06\x08\x2b\x06\x01\x05\x05\x07\x30\x02\x86\x02a:".to_vec();
        let access = CustomExtension::from_oid_content(&[1, 3, 6, 1, 5, 5, 7, 1, 1], access);
        let mut own = params(&["shop.example"]);
        own.distinguished_name.push(DnType::CommonName, "shop.example");
        own.custom_extensions = vec![access];
        let own = own.signed_by(&KeyPair::generate().unwrap(), &Issuer::new(intermediate, key)).unwrap();
        let chain = [own.der().clone(), issuer.der().clone()];
        let now_s = UnixTime::now().as_secs() as i64;
        assert_eq!(find_problem(&chain, now_s), Ok(None));
        assert!(find_problem(&chain[..1], now_s).unwrap().unwrap().contains("fullchain.pem"));
    }
}
