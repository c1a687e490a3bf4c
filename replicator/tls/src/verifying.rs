//! The rustls verifiers for client and server certificates.

use std::sync::Arc;

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::{Role, Subject, identity::Identity};

fn roots(identity: &Identity) -> Result<Arc<RootCertStore>, String> {
    let mut roots = RootCertStore::empty();
    for authority in &identity.authorities {
        roots.add(authority.clone()).map_err(|error| error.to_string())?;
    }
    Ok(Arc::new(roots))
}

/// Builds the verifier for client certificates, which must be currently valid, issued by a trusted CA, and not revoked.
pub(crate) fn callers(
    identity: &Identity,
    provider: Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let callers = WebPkiClientVerifier::builder_with_provider(roots(identity)?, provider);
    let callers = callers.with_crls(identity.revoked.clone()).only_check_end_entity_revocation();
    callers.allow_unknown_revocation_status().build().map_err(|error| error.to_string())
}

/// Describes a verification error as a predicate that completes "the certificate of NAME …".
pub(crate) fn describe_error(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => "has expired",
        Error::InvalidCertificate(CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. }) => {
            "doesn't hold yet: a clock is wrong"
        }
        Error::InvalidCertificate(CertificateError::Revoked) => "was revoked",
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "is of another authority"
        }
        error => return format!("can't be used: {error}"),
    }
    .to_owned()
}

/// A handshake verifier that accepts any client certificate whose key the client holds, or no certificate. The verifier
/// from [`callers`] checks the certificate after the handshake.
#[derive(Debug)]
pub(crate) struct AnyClient(pub(crate) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for AnyClient {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[] // With hints, a client would withhold a certificate from another CA, and never learn why it is rejected.
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// Verifies a server's certificate by cluster and role instead of by host name, so that a node can move and keep its
/// certificate. Processes other than nodes also accept a certificate without a role, such as a proxy's, if it matches
/// the host name.
#[derive(Debug)]
pub(crate) struct Nodes {
    authority: Arc<WebPkiServerVerifier>,
    own: Option<Subject>,
}

impl Nodes {
    pub(crate) fn new(identity: &Identity, provider: Arc<CryptoProvider>) -> Result<Self, String> {
        let authority = WebPkiServerVerifier::builder_with_provider(roots(identity)?, provider);
        let authority = authority.with_crls(identity.revoked.clone()).only_check_end_entity_revocation();
        let authority = authority.allow_unknown_revocation_status().build().map_err(|error| error.to_string())?;
        Ok(Self { authority, own: identity.own.as_ref().map(|own| own.subject.clone()) })
    }
}

impl ServerCertVerifier for Nodes {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        called: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let subject = Subject::of(shown).map_err(Error::General)?;
        let refused = |why: String| Err(Error::General(format!("the certificate of {subject} {why}")));
        let is_node = subject.role == Some(Role::Node);
        let among_nodes = self.own.as_ref().is_some_and(|own| own.role == Some(Role::Node));
        if !is_node && (among_nodes || subject.role.is_some()) {
            return refused("is no node's".to_owned());
        }
        let verified = self.authority.verify_server_cert(shown, intermediates, called, ocsp, now);
        let other_name = matches!(
            verified,
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
            ))
        );
        match &self.own {
            Some(own) if is_node && own.cluster != subject.cluster => {
                refused(format!("is for the cluster {:?}, and not for {:?}", subject.cluster, own.cluster))
            }
            // rustls checks the name last, so the certificate is otherwise valid.
            _ if is_node && other_name => Ok(ServerCertVerified::assertion()),
            _ => verified.or_else(|error| refused(describe_error(&error))),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authority.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.authority.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.authority.supported_verify_schemes()
    }
}
