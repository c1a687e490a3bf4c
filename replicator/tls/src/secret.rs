//! The secret by which operators authenticate to nodes without TLS.
//!
//! A node creates the secret in a file that only its user can read. Clients of the same user read that file, and send
//! the secret in the header [`OperatorSecret::HEADER`].

use std::{
    env, fmt,
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    str::FromStr,
};

use replicator_input::read_text;
use ring::{
    digest::{SHA256, digest},
    rand::{SecureRandom as _, SystemRandom},
};

use crate::TlsError;

/// The name of the secret's file in a user's home directory.
const FILE_NAME: &str = ".replicator-secret";
/// The home directory of the user `replicator`, who runs the nodes of the Debian package.
const PACKAGE_HOME: &str = "/var/lib/replicator";

/// The secret that authenticates a caller as an operator at a node without TLS.
#[derive(Clone, PartialEq, Eq)]
pub struct OperatorSecret(String);

/// The error for a text that can't be an [`OperatorSecret`].
#[derive(Debug, thiserror::Error)]
#[error("a secret is 32 to 256 letters, digits and `+/=-_`; `openssl rand -hex 32` prints one")]
pub struct MalformedSecret;

impl OperatorSecret {
    /// The request header with the caller's secrets, separated by commas.
    pub const HEADER: &str = "replicator-secret";
    /// The environment variable with the path of the secret's file, for nodes and clients alike.
    pub const FILE_VARIABLE: &str = "REPLICATOR_SECRET_FILE";

    /// Returns the path in [`Self::FILE_VARIABLE`], if the variable is set.
    #[must_use]
    pub fn named_file() -> Option<PathBuf> {
        env::var_os(Self::FILE_VARIABLE).filter(|path| !path.is_empty()).map(PathBuf::from)
    }

    /// Returns the paths at which nodes on this computer keep their secret by default: this user's nodes, and the nodes
    /// of the Debian package.
    #[must_use]
    pub fn default_files() -> Vec<PathBuf> {
        let mut homes: Vec<PathBuf> = env::home_dir().into_iter().chain([PACKAGE_HOME.into()]).collect();
        homes.dedup();
        homes.iter().map(|home| home.join(FILE_NAME)).collect()
    }

    /// Returns the path of the secret of a node that this process runs.
    #[must_use]
    pub fn own_file() -> PathBuf {
        Self::named_file().unwrap_or_else(|| Self::default_files().swap_remove(0))
    }

    /// Reads the secret in `file`.
    ///
    /// # Errors
    /// If the file can't be read, or holds no secret.
    pub fn read(file: &Path) -> Result<Self, TlsError> {
        read_text(file).map_err(TlsError::reading(file))?.trim().parse().map_err(TlsError::at(file))
    }

    /// Reads a node's secret in `file`. First writes a random secret, if the file is missing or empty.
    ///
    /// # Errors
    /// If the file can't be written or read, holds no secret, or is world-accessible.
    pub fn read_or_create(file: &Path) -> Result<Self, TlsError> {
        if !fs::metadata(file).is_ok_and(|metadata| metadata.len() > 0) {
            let remedy = format!("set {} to a path that this user can write", Self::FILE_VARIABLE);
            create(file).map_err(|error| TlsError::new(file, format!("can't create it: {error}; {remedy}")))?;
        }
        if fs::metadata(file).map_err(TlsError::at(file))?.permissions().mode() & 0o007 != 0 {
            return Err(TlsError::new(file, "others on this computer can access it; chmod o-rwx it, or delete it"));
        }
        Self::read(file)
    }

    /// Returns true if `header`, a value of [`Self::HEADER`], has this secret.
    #[must_use]
    pub fn is_in(&self, header: &[u8]) -> bool {
        // The time of a comparison of hashes reveals nothing about the secret.
        let own = digest(&SHA256, self.0.as_bytes());
        header.split(|&byte| byte == b',').any(|shown| digest(&SHA256, shown.trim_ascii()).as_ref() == own.as_ref())
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Writes a random secret into `file`, unless another node that starts at the same time has done so.
fn create(file: &Path) -> io::Result<()> {
    let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(file)?;
    file.lock()?;
    if file.metadata()?.len() == 0 {
        let mut bytes = [0; 32];
        SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("the system has no random numbers"))?;
        file.write_all((base16ct::lower::encode_string(&bytes) + "\n").as_bytes())?;
        file.sync_all()?;
    }
    Ok(())
}

impl FromStr for OperatorSecret {
    type Err = MalformedSecret;

    fn from_str(text: &str) -> Result<Self, MalformedSecret> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"+/=-_".contains(&byte);
        let is_valid = (32..=256).contains(&text.len()) && text.bytes().all(is_allowed);
        if is_valid { Ok(Self(text.to_owned())) } else { Err(MalformedSecret) }
    }
}

impl fmt::Debug for OperatorSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OperatorSecret")
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn nodes_that_start_together_share_one_private_secret() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secret");
        let secrets = thread::scope(|scope| {
            [(); 8].map(|()| scope.spawn(|| OperatorSecret::read_or_create(&file).unwrap())).map(|n| n.join().unwrap())
        });
        assert!(secrets.iter().all(|secret| *secret == secrets[0]));
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert_ne!(OperatorSecret::read_or_create(&dir.path().join("other")).unwrap(), secrets[0]);
    }

    #[test]
    fn weak_or_exposed_secret_is_rejected_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secret");
        let strong = "a".repeat(32);
        for (text, mode, expected) in [("admin", 0o600, "32 to 256"), ("\n", 0o600, "32"), (&strong, 0o644, "chmod")] {
            fs::write(&file, text).unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
            let error = OperatorSecret::read_or_create(&file).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert_eq!(fs::read_to_string(&file).unwrap(), text);
        }
    }

    #[test]
    fn header_must_have_the_whole_secret() {
        let text = "0123456789abcdef".repeat(2);
        let secret: OperatorSecret = text.parse().unwrap();
        for header in [text.clone(), format!("other, {text}")] {
            assert!(secret.is_in(header.as_bytes()), "{header}");
        }
        for header in ["", ",", &text[1..], &format!("{text}0")] {
            assert!(!secret.is_in(header.as_bytes()), "{header}");
        }
    }
}
