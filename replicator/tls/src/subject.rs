//! The subject of a certificate: its holder.

use std::fmt;

use rustls::pki_types::CertificateDer;
use x509_parser::{
    prelude::{FromDer as _, X509Certificate},
    x509::AttributeTypeAndValue,
};

/// What the holder of a certificate may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Uses the application.
    Client,
    /// Runs the cluster, and uses the application.
    Operator,
    /// Takes part in replication.
    Node,
}

impl Role {
    /// The role's name in certificates.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Operator => "operator",
            Self::Node => "node",
        }
    }

    fn of(unit: &str) -> Option<Self> {
        [Self::Client, Self::Operator, Self::Node].into_iter().find(|role| unit.eq_ignore_ascii_case(role.as_str()))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The holder of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    /// The holder's name (CN).
    pub name: String,
    /// The holder's role (OU). None if OU names no role.
    pub role: Option<Role>,
    /// The cluster's name (O).
    pub cluster: String,
    /// When the certificate expires, in Unix seconds. For a bearer token, the earlier of its own expiry and its
    /// certificate's.
    pub until_s: i64,
}

impl Subject {
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Result<Self, String> {
        let (_, parsed) = X509Certificate::from_der(certificate).map_err(|error| format!("no certificate: {error}"))?;
        let text = |value: Option<&AttributeTypeAndValue<'_>>| {
            value.and_then(|value| value.as_str().ok()).unwrap_or_default().to_owned()
        };
        let subject = parsed.subject();
        Ok(Self {
            name: text(subject.iter_common_name().next()),
            role: subject.iter_organizational_unit().find_map(|unit| Role::of(unit.as_str().ok()?)),
            cluster: text(subject.iter_organization().next()),
            until_s: parsed.validity().not_after.timestamp(),
        })
    }

    /// Formats the expiry time, for example as `2030-01-31 12:00 UTC`.
    #[must_use]
    pub fn until(&self) -> String {
        let until = x509_parser::time::ASN1Time::from_timestamp(self.until_s).map(|until| {
            let until = until.to_datetime();
            let (year, month, day, hour, minute) =
                (until.year(), u8::from(until.month()), until.day(), until.hour(), until.minute());
            format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02} UTC")
        });
        until.unwrap_or_default()
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.role {
            Some(role) => write!(f, "{role} {:?}", self.name),
            None => write!(f, "{:?}", self.name),
        }
    }
}
