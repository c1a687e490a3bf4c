//! The expiry times of this process's certificates.

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::identity::OwnCertificate;

/// What a certificate of this process is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateUse {
    /// Presented to nodes, operators and clients.
    Own,
    /// The CA in the `Own` certificate's chain that expires first. Programs that use OpenSSL reject an expired CA.
    Authority,
    /// Presented to browsers, for the node's public host names.
    Public,
}

/// A certificate of this process, and when it expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificateExpiry {
    pub used_as: CertificateUse,
    /// The expiry time, in Unix seconds.
    pub until_s: i64,
}

fn parse<'a>(certificate: &'a CertificateDer<'static>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(certificate).ok().map(|(_, parsed)| parsed)
}

/// Returns the earliest expiry among the CAs in the issuer chain of `own`, in Unix seconds. Returns `None` if the
/// issuer is in neither `trusted` nor `own.chain`.
pub(crate) fn of_authorities(own: &OwnCertificate, trusted: &[CertificateDer<'static>]) -> Option<i64> {
    let authorities: Vec<_> = own.chain[1..].iter().chain(trusted).filter_map(parse).collect();
    let mut issued = parse(&own.chain[0])?;
    let mut first = None;
    // Walk up the issuer chain. Bounding the steps by the number of CAs guards against cycles.
    for _ in &authorities {
        let is_issuer = |authority: &&X509Certificate<'_>| authority.subject().as_raw() == issued.issuer().as_raw();
        // A renewed CA may appear twice with the same key. The later expiry counts.
        let issuer = authorities.iter().filter(is_issuer).max_by_key(|authority| authority.validity().not_after);
        let Some(issuer) = issuer.filter(|issuer| issuer.subject().as_raw() != issued.subject().as_raw()) else {
            break;
        };
        let until_s = issuer.validity().not_after.timestamp();
        first = Some(first.map_or(until_s, |first: i64| first.min(until_s)));
        issued = issuer.clone();
    }
    first
}
