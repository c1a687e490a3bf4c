//! Reads a process's certificate, key and trusted CAs from a PEM file, or from a directory of PEM files.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    time::SystemTime,
};

use rustls::{
    pki_types::{
        CertificateDer, CertificateRevocationListDer, PrivateKeyDer,
        pem::{PemObject as _, SectionKind},
    },
    sign::CertifiedKey,
};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::{Subject, TlsError, authority::REVOKED, pem, provider};

/// Extensions of the files that are read from a directory.
const EXTENSIONS: [&str; 5] = ["pem", "crt", "cer", "key", "crl"];

const IS_AUTHORITY: &str = "the private key's certificate is an authority's own (CA:TRUE), which nobody accepts as that \
     of a node or client; create one with `replicator certificates`";

/// `(path, inode, mtime, size)` of each certificate file, to detect changes.
pub(crate) type FileStamps = Vec<(PathBuf, u64, SystemTime, u64)>;

/// Stats the certificate files at `path`. Returns `None` on any error.
pub(crate) fn stamp(path: &Path) -> Option<FileStamps> {
    let stamp = |file: PathBuf| {
        let metadata = fs::metadata(&file).ok()?;
        Some((file, metadata.ino(), metadata.modified().ok()?, metadata.len()))
    };
    files(path).ok()?.into_iter().map(stamp).collect()
}

/// The content of the certificate files.
pub(crate) struct Identity {
    pub(crate) own: Option<OwnCertificate>,
    /// The trust anchors: the root CAs, or all CA certificates if the files contain no root.
    pub(crate) authorities: Vec<CertificateDer<'static>>,
    pub(crate) revoked: Vec<CertificateRevocationListDer<'static>>,
}

/// This process's certificate and key. `chain` holds the leaf, followed by the intermediates.
pub(crate) struct OwnCertificate {
    pub(crate) subject: Subject,
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

impl Identity {
    pub(crate) fn read(path: &Path) -> Result<Self, TlsError> {
        let CertificateFiles { certificates, keys, revoked, without_pem } = CertificateFiles::read(path)?;
        let mut keys = keys.into_iter();
        let own = match (keys.next(), keys.next()) {
            (None, _) => None,
            (Some((key, file)), other) => {
                check_secret(&file)?;
                if other.is_some() {
                    return Err(TlsError::new(path, "there are several private keys; keep one"));
                }
                let own = find_own(&certificates, key).map_err(TlsError::at(path))?;
                if is_authority(&own.chain[0], false) {
                    return Err(TlsError::new(path, IS_AUTHORITY));
                }
                Some(own)
            }
        };
        let has_root = certificates.iter().any(|one| is_authority(one, true));
        let authorities: Vec<_> = certificates.into_iter().filter(|one| is_authority(one, has_root)).collect();
        if let Some(file) = without_pem.filter(|_| authorities.is_empty()) {
            return Err(pem::missing(&file));
        }
        if authorities.is_empty() {
            return Err(TlsError::new(path, "the certificate of an authority is missing: whom to believe"));
        }
        Ok(Self { own, authorities, revoked })
    }
}

/// The PEM sections of all certificate files at a path.
#[derive(Default)]
pub(crate) struct CertificateFiles {
    pub(crate) certificates: Vec<CertificateDer<'static>>,
    /// Each private key, with the file that contains it.
    pub(crate) keys: Vec<(PrivateKeyDer<'static>, PathBuf)>,
    revoked: Vec<CertificateRevocationListDer<'static>>,
    /// The first file without a PEM section, if there is one.
    pub(crate) without_pem: Option<PathBuf>,
}

impl CertificateFiles {
    pub(crate) fn read(path: &Path) -> Result<Self, TlsError> {
        let mut content = Self::default();
        for file in files(path)? {
            let sections = pem::read(&file)?;
            if sections.is_empty() {
                content.without_pem.get_or_insert(file.clone());
            }
            for section in sections {
                match section {
                    (SectionKind::Certificate, der) => content.certificates.push(der.into()),
                    (SectionKind::Crl, der) => content.revoked.push(der.into()),
                    (kind, der) => {
                        content.keys.extend(PrivateKeyDer::from_pem(kind, der).map(|key| (key, file.clone())));
                    }
                }
            }
        }
        Ok(content)
    }
}

/// Lists the files to read: a PEM file and any `revoked.pem` beside it, or a directory's files with one of the
/// [`EXTENSIONS`]. Follows symbolic links, which Kubernetes uses for these files.
fn files(path: &Path) -> Result<Vec<PathBuf>, TlsError> {
    if !fs::metadata(path).map_err(TlsError::reading(path))?.is_dir() {
        let revoked = path.with_file_name(REVOKED);
        return Ok(std::iter::once(path.to_owned())
            .chain(Some(revoked).filter(|list| list != path && list.is_file()))
            .collect());
    }
    let entries =
        fs::read_dir(path).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(TlsError::reading(path))?;
    let wanted = |file: &PathBuf| {
        file.extension().is_some_and(|ending| EXTENSIONS.iter().any(|known| ending.eq_ignore_ascii_case(known)))
            && file.is_file()
    };
    let mut files: Vec<PathBuf> = entries.into_iter().map(|entry| entry.path()).filter(wanted).collect();
    files.sort();
    Ok(files)
}

/// Fails if the key `file` grants any permission to "others". Group access is allowed.
pub(crate) fn check_secret(file: &Path) -> Result<(), TlsError> {
    let exposed = fs::metadata(file).map_err(TlsError::at(file))?.permissions().mode() & 0o007 != 0;
    let why = "others on this computer can read the private key in it; chmod o-rwx it, and consider the key known";
    if exposed { Err(TlsError::new(file, why)) } else { Ok(()) }
}

/// Returns true for a CA certificate. If `root` is set, its issuer must also equal its subject.
fn is_authority(certificate: &CertificateDer<'_>, root: bool) -> bool {
    X509Certificate::from_der(certificate)
        .is_ok_and(|(_, parsed)| parsed.is_ca() && (!root || parsed.subject().as_raw() == parsed.issuer().as_raw()))
}

/// Finds the certificate that matches `key`, and the intermediates. Chooses a CA certificate only if no other
/// certificate matches.
pub(crate) fn find_own(
    certificates: &[CertificateDer<'static>],
    key: PrivateKeyDer<'static>,
) -> Result<OwnCertificate, String> {
    let signing = provider().key_provider.load_private_key(key.clone_key()).map_err(|error| error.to_string())?;
    let fits = |certificate: &&CertificateDer<'static>| {
        CertifiedKey::new(vec![(*certificate).clone()], signing.clone()).keys_match().is_ok()
    };
    let own = certificates.iter().filter(fits).min_by_key(|one| is_authority(one, false));
    let shown = own.ok_or(match certificates {
        [] => "there is a private key, but no certificate",
        _ => "none of the certificates belongs to the private key",
    })?;
    let is_intermediate =
        |one: &&CertificateDer<'static>| is_authority(one, false) && !is_authority(one, true) && *one != shown;
    let intermediates = certificates.iter().filter(is_intermediate);
    let chain = std::iter::once(shown).chain(intermediates).cloned().collect();
    Ok(OwnCertificate { subject: Subject::of(shown)?, chain, key })
}
