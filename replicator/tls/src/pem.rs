//! Reads PEM files (RFC 7468).
//!
//! *Invariant:* no error quotes a file's content, which may be a private key. The errors of `rustls-pki-types` do, so
//! they are reduced to a line number and a reason.

use std::{fs, path::Path};

use replicator_input::{WINDOWS_1252, decode_as};
use rustls::pki_types::{
    CertificateDer, PrivateKeyDer,
    pem::{Error, PemObject as _, SectionKind},
};

use crate::TlsError;

const BEGIN: &[u8] = b"-----BEGIN ";

/// Returns the PEM sections of a file.
pub(crate) fn read(file: &Path) -> Result<Vec<(SectionKind, Vec<u8>)>, TlsError> {
    let text = read_text(file)?;
    if text.contains("ENCRYPTED") {
        let what = "the private key has a password; write the key without it by `openssl pkey -in FILE -out NEW`";
        return Err(TlsError::new(file, what));
    }
    let (mut sections, mut line) = (Vec::new(), 1);
    for part in parts(text.as_bytes()) {
        for section in <(SectionKind, Vec<u8>)>::pem_slice_iter(part) {
            sections.push(section.map_err(|error| TlsError::in_line(file, line, reason(&error)))?);
        }
        line += part.iter().filter(|byte| **byte == b'\n').count();
    }
    Ok(sections)
}

/// Reads a file without its indentation, which remains after copying from a YAML file.
fn read_text(file: &Path) -> Result<String, TlsError> {
    let bytes = fs::read(file).map_err(TlsError::reading(file))?;
    // The sections are ASCII, and the comments between them may have any encoding. Every byte is valid in Windows-1252.
    let text = decode_as(&bytes, WINDOWS_1252).map_err(|error| TlsError::new(file, error.to_string()))?;
    Ok(text.split('\n').map(str::trim_ascii).collect::<Vec<_>>().join("\n"))
}

/// Returns the error for a file without PEM sections. The message says what the file seems to be.
pub(crate) fn missing(file: &Path) -> TlsError {
    let text = match read_text(file) {
        Ok(text) => text,
        Err(error) => return error,
    };
    let seems = match text.trim_ascii() {
        // An ASN.1 sequence of more than 127 bytes.
        _ if matches!(fs::read(file).as_deref(), Ok([0x30, 0x81..=0x84, ..])) => {
            "it seems to be DER; convert it with `openssl x509 -inform der`"
        }
        "" => "the file is empty",
        // The base64 form of "-----BEGIN".
        text if text.starts_with("LS0tLS1CRUdJTi") => {
            "it is still in base64, as in a Kubernetes secret; decode it with `base64 -d`"
        }
        _ => "it needs a line \"-----BEGIN CERTIFICATE-----\"",
    };
    TlsError::new(file, format!("no PEM: {seems}"))
}

/// Returns the first certificate in `file`.
pub(crate) fn certificate(file: &Path) -> Result<CertificateDer<'static>, TlsError> {
    let found = read(file)?.into_iter().find_map(|(kind, der)| CertificateDer::from_pem(kind, der));
    found.ok_or_else(|| TlsError::new(file, "there is no certificate in it"))
}

/// Returns the first private key in `file`.
pub(crate) fn key(file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let found = read(file)?.into_iter().find_map(|(kind, der)| PrivateKeyDer::from_pem(kind, der));
    found.ok_or_else(|| TlsError::new(file, "there is no private key in it"))
}

/// Splits PEM text before each `-----BEGIN` line, so that an error can name its section's line number.
fn parts(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let begins = |at: &usize| text[*at..].starts_with(BEGIN) && (*at == 0 || matches!(text[at - 1], b'\n' | b'\r'));
    let mut cuts: Vec<usize> = (0..text.len()).filter(begins).collect();
    cuts.push(text.len());
    let mut from = 0;
    cuts.into_iter().map(move |to| &text[std::mem::replace(&mut from, to)..to])
}

fn reason(error: &Error) -> &'static str {
    match error {
        Error::IllegalSectionStart { line } if line.windows(2).any(|at| at == br"\n") => {
            r"no PEM: its line ends are the two characters \n; write real ones, for example with `printf '%b'`"
        }
        Error::IllegalSectionStart { .. } => "no PEM: the line has more than the name of what begins there",
        Error::MissingSectionEnd { .. } => "no PEM: what begins there has no end",
        _ => "no PEM: what begins there isn't base64",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pem_errors_name_the_line_but_not_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("key.pem");
        let told = |text: &str| {
            fs::write(&file, text).unwrap();
            read(&file).unwrap_err().to_string().replace(&file.display().to_string(), "FILE")
        };
        let one_line = told(r"-----BEGIN PRIVATE KEY-----\nU0VDUkVU\n-----END PRIVATE KEY-----\n");
        assert!(one_line.starts_with(r"FILE, line 1: no PEM: its line ends are the two characters \n"), "{one_line}");
        let whole = "-----BEGIN CERTIFICATE-----\nMA==\n-----END CERTIFICATE-----\n";
        for (text, why) in [
            ("-----BEGIN PRIVATE KEY----- U0VDUkVU\n", "the line has more than the name of what begins there"),
            ("-----BEGIN PRIVATE KEY-----\nU0VDUkVU\n", "what begins there has no end"),
            ("-----BEGIN PRIVATE KEY-----\nU0VDUkVU!\n-----END PRIVATE KEY-----\n", "what begins there isn't base64"),
        ] {
            assert_eq!(told(&format!("a note\n{whole}{text}")), format!("FILE, line 5: no PEM: {why}"));
            assert_eq!(told(&format!("{text}{whole}")), format!("FILE, line 1: no PEM: {why}"));
        }
        fs::write(&file, format!("a note\r\n{whole}\n\n{whole}")).unwrap();
        assert_eq!(read(&file).unwrap().len(), 2);
    }

    #[test]
    fn indented_and_converted_files_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ca.pem");
        let whole = "-----BEGIN CERTIFICATE-----\nMA==\n-----END CERTIFICATE-----\n";
        let utf16 = format!("\u{feff}{whole}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let indented: String = whole.lines().map(|line| format!("    {line}\n")).collect();
        let remark = [b"friendlyName: Stra\xdfe \x9a\n", whole.as_bytes()].concat();
        for content in [utf16, indented.into_bytes(), remark, format!("\u{feff}{whole}").into_bytes()] {
            fs::write(&file, &content).unwrap();
            assert_eq!(read(&file).unwrap(), [(SectionKind::Certificate, vec![0x30])], "{content:x?}");
        }
    }

    #[test]
    fn error_for_a_file_without_pem_says_what_it_seems_to_be() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ca.pem");
        for (content, expected) in [
            (&b"\r\n"[..], "the file is empty"),
            (b"LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0t", "it is still in base64"),
            (b"\x30\x82\x01\x0a\x02", "it seems to be DER"),
            (b"ssh-ed25519 AAAA", "it needs a line \"-----BEGIN CERTIFICATE-----\""),
        ] {
            fs::write(&file, content).unwrap();
            let error = crate::Tls::read(&file).unwrap_err().to_string();
            assert!(error.starts_with(&format!("{}: no PEM: {expected}", file.display())), "{error}");
        }
        fs::write(&file, b"-\0-\0").unwrap();
        let error = crate::Tls::read(&file).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{}: line 1 has a zero byte", file.display())), "{error}");
    }
}
