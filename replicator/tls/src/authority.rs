//! A file-based certificate authority (CA), which issues and revokes certificates.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    net::IpAddr,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
};
use replicator_input::read_text;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime, pem::PemObject as _};
use x509_parser::{
    prelude::{FromDer as _, GeneralName, X509Certificate},
    revocation_list::CertificateRevocationList,
};

use crate::{Role, Subject, TlsError, pem};

/// The CA's file names: its certificate, its key, and the revocation list.
const CERTIFICATE: &str = "authority.pem";
const KEY: &str = "authority.key";
pub(crate) const REVOKED: &str = "revoked.pem";
/// Extension of `NAME.issued`, which lists the serial numbers of all certificates issued to `NAME`, so that all can be
/// revoked.
const ISSUED: &str = "issued";

const DAY: Duration = Duration::from_hours(24);
/// Validity period of the CA certificate: ten years.
const AUTHORITY: Duration = DAY.saturating_mul(3_650);
/// Certificates are backdated by this much, to tolerate clock skew.
const BEFORE: Duration = Duration::from_hours(1);

/// A certificate authority (CA), backed by a directory with its key and the certificates that it has issued.
pub struct Authority {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
    /// The cluster that the certificates are for.
    pub cluster: String,
}

/// An issued certificate.
#[derive(Debug)]
pub struct Issued {
    /// The file with the certificate, its key and the authority's certificate.
    pub file: PathBuf,
    /// The certificate's holder.
    pub subject: Subject,
    /// Whether this certificate replaces an older one of the same name.
    pub renewed: bool,
}

impl Authority {
    /// Returns true if `dir` contains a CA's certificate or key. [`Self::open`] reports which is missing.
    #[must_use]
    pub fn is_in(dir: &Path) -> bool {
        [CERTIFICATE, KEY].iter().any(|file| dir.join(file).exists())
    }

    /// Creates a CA for `cluster` in `dir`. Overwrites an existing CA, so check [`Self::is_in`] first.
    pub fn make(dir: &Path, cluster: &str) -> Result<Self, TlsError> {
        fs::create_dir_all(dir).map_err(TlsError::at(dir))?;
        let made = || -> Result<_, rcgen::Error> {
            let pair = KeyPair::generate()?;
            // Each CA needs a unique name: rustls looks up a certificate's revocation list by issuer name, and rejects
            // the certificate if another key signed that list.
            let name = base16ct::lower::encode_string(&pair.public_key_raw()[pair.public_key_raw().len() - 4..]);
            let mut params = params(&format!("authority {name}"), cluster, AUTHORITY, Vec::new())?;
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
            Ok((params.self_signed(&pair)?.pem(), pair.serialize_pem()))
        };
        let (certificate, key) = made().map_err(TlsError::at(dir))?;
        write(&dir.join(KEY), &key, 0o600)?;
        write(&dir.join(CERTIFICATE), &certificate, 0o644)?;
        Self::open(dir)
    }

    /// Opens the authority in `dir`.
    ///
    /// # Errors
    /// If its files can't be read or used.
    pub fn open(dir: &Path) -> Result<Self, TlsError> {
        let (file, key) = (dir.join(CERTIFICATE), dir.join(KEY));
        let certificate = read_text(&file).map_err(TlsError::at(&file))?;
        let own = pem::certificate(&file)?;
        let pair = KeyPair::try_from(&pem::key(&key)?).map_err(TlsError::at(&key))?;
        let issuer = Issuer::from_ca_cert_der(&own, pair).map_err(TlsError::at(&file))?;
        let subject = Subject::of(&own).map_err(TlsError::at(&file))?;
        Ok(Self { dir: dir.to_owned(), issuer, certificate, cluster: subject.cluster })
    }

    /// Issues a certificate and writes it to `NAME.pem`, replacing any previous certificate. `addresses` are a node's
    /// host names and IP addresses, which only third-party clients verify. If it is empty, the previous certificate's
    /// addresses are kept.
    ///
    /// # Errors
    /// If `name` or an address is invalid, the previous certificate has another role, or a file can't be written.
    pub fn issue(&self, name: &str, role: Role, addresses: &[String], days: u32) -> Result<Issued, TlsError> {
        let file = self.file(name)?;
        if name.is_empty() || name.len() > 64 || name.contains(['/', '\0', '\n']) {
            return Err(TlsError::new(&file, format!("{name:?} can't be the name of a certificate")));
        }
        let renewed = file.exists();
        let before = if renewed { Some(pem::certificate(&file)?) } else { None };
        if let Some(before) = &before {
            let before = Subject::of(before).map_err(TlsError::at(&file))?;
            if before.role != Some(role) {
                let what = format!("is the certificate of {before}; revoke it first, or use another name");
                return Err(TlsError::new(&file, what));
            }
        }
        let mut names = match addresses {
            [] => before.as_ref().map(addresses_of).unwrap_or_default(),
            given => given.to_vec(),
        };
        // The node's name is an address too. Addresses that are kept from the older certificate already include it.
        if role == Role::Node && (names.is_empty() || !addresses.is_empty()) {
            names.push(name.to_owned());
        }
        let mut params = params(name, &self.cluster, DAY * days, names).map_err(TlsError::at(&file))?;
        params.distinguished_name.push(DnType::OrganizationalUnitName, role.as_str());
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if role == Role::Node {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key = KeyPair::generate().map_err(TlsError::at(&file))?;
        let issued = params.signed_by(&key, &self.issuer).map_err(TlsError::at(&file))?;
        let mut serials = serials(&file)?;
        serials.push(serial(issued.der()).map_err(TlsError::at(&file))?);
        write(&file.with_extension(ISSUED), &(serials.join("\n") + "\n"), 0o644)?;
        write(&file, &format!("{}{}{}", key.serialize_pem(), issued.pem(), self.certificate), 0o600)?;
        let subject = Subject::of(issued.der()).map_err(TlsError::at(&file))?;
        Ok(Issued { file, subject, renewed })
    }

    /// Returns the path `NAME.pem`. Fails if that is one of the CA's own files.
    fn file(&self, name: &str) -> Result<PathBuf, TlsError> {
        let file = self.dir.join(format!("{name}.pem"));
        if file.ends_with(CERTIFICATE) || file.ends_with(REVOKED) {
            return Err(TlsError::new(&file, "is the authority's own"));
        }
        Ok(file)
    }

    /// Revokes all certificates called `name`: adds them to the revocation list, and deletes `NAME.pem`. Returns the
    /// path of the list.
    ///
    /// # Errors
    /// If there is no such certificate, or the files can't be written.
    pub fn revoke(&self, name: &str) -> Result<PathBuf, TlsError> {
        let (file, list) = (self.file(name)?, self.dir.join(REVOKED));
        let revoked = |serial_number: SerialNumber, revocation_time| RevokedCertParams {
            serial_number,
            revocation_time,
            reason_code: None,
            invalidity_date: None,
        };
        let serials = serials(&file)?;
        if serials.is_empty() {
            return Err(TlsError::new(&file, "there is no such certificate"));
        }
        let now = SystemTime::now();
        let number = |serial: &String| {
            let bytes = base16ct::mixed::decode_vec(serial.replace(':', ""));
            bytes.map_err(|_| TlsError::new(&file.with_extension(ISSUED), "a line of it is no serial number"))
        };
        let taken_back = serials.iter().map(|serial| Ok(revoked(number(serial)?.into(), now.into())));
        let mut all = taken_back.collect::<Result<Vec<_>, TlsError>>()?;
        if list.exists() {
            let mut sections = pem::read(&list)?.into_iter();
            let before = sections.find_map(|(kind, der)| CertificateRevocationListDer::from_pem(kind, der));
            let before =
                before.ok_or_else(|| TlsError::new(&list, "there is no list of revoked certificates in it"))?;
            let before = CertificateRevocationList::from_der(&before);
            let (_, before) = before.map_err(TlsError::at(&list))?;
            let before = before.iter_revoked_certificates();
            all.extend(before.map(|one| revoked(one.raw_serial().to_vec().into(), one.revocation_date.to_datetime())));
        }
        let params = CertificateRevocationListParams {
            this_update: now.into(),
            next_update: (now + AUTHORITY).into(),
            crl_number: SerialNumber::from(UnixTime::now().as_secs()),
            issuing_distribution_point: None,
            revoked_certs: all,
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let signed = params.signed_by(&self.issuer).and_then(|signed| signed.pem());
        write(&list, &signed.map_err(TlsError::at(&list))?, 0o644)?;
        for file in [file.with_extension(ISSUED), file] {
            if file.exists() {
                fs::remove_file(&file).map_err(TlsError::at(&file))?;
            }
        }
        Ok(list)
    }
}

fn params(
    name: &str,
    cluster: &str,
    validity: Duration,
    names: Vec<String>,
) -> Result<CertificateParams, rcgen::Error> {
    let now = SystemTime::now();
    let mut params = CertificateParams::new(names)?;
    params.not_before = (now - BEFORE).max(UNIX_EPOCH).into();
    params.not_after = (now + validity).into();
    params.distinguished_name.push(DnType::CommonName, name);
    params.distinguished_name.push(DnType::OrganizationName, cluster);
    Ok(params)
}

fn serial(certificate: &CertificateDer<'_>) -> Result<String, String> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|error| error.to_string())?;
    Ok(parsed.raw_serial_as_string())
}

/// The serial numbers of all certificates that were written to `file`.
fn serials(file: &Path) -> Result<Vec<String>, TlsError> {
    let list = file.with_extension(ISSUED);
    let listed = if list.exists() { read_text(&list).map_err(TlsError::at(&list))? } else { String::new() };
    let mut serials: Vec<String> = listed.lines().map(str::to_owned).collect();
    if file.exists() {
        // The list may lack the newest certificate, if a release that kept no list issued it.
        let newest = serial(&pem::certificate(file)?).map_err(TlsError::at(file))?;
        if !serials.contains(&newest) {
            serials.push(newest);
        }
    }
    Ok(serials)
}

/// The host names and IP addresses in a certificate.
fn addresses_of(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return Vec::new() };
    let Ok(Some(names)) = parsed.subject_alternative_name() else { return Vec::new() };
    let address = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => match <[u8; 4]>::try_from(*bytes) {
            Ok(four) => Some(IpAddr::from(four).to_string()),
            Err(_) => <[u8; 16]>::try_from(*bytes).ok().map(|sixteen| IpAddr::from(sixteen).to_string()),
        },
        _ => None,
    };
    names.value.general_names.iter().filter_map(address).collect()
}

/// Writes a file that only its owner can read.
pub fn write_secret(path: &Path, text: &str) -> Result<(), TlsError> {
    write(path, text, 0o600)
}

/// Replaces a file atomically, as nodes may read it at any moment.
fn write(path: &Path, text: &str, mode: u32) -> Result<(), TlsError> {
    let beside = path.with_extension("new");
    let written = || -> io::Result<()> {
        let _ = fs::remove_file(&beside);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&beside)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&beside, path)?;
        // Without the directory fsync, a power loss could restore an older `revoked.pem`, and undo a revocation.
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        File::open(dir.unwrap_or(Path::new(".")))?.sync_all()
    };
    written().map_err(TlsError::at(path))
}
