//! Reloads rotated S3 credentials from their file, without a restart.
//!
//! Only the file that supplied the initial keys is reread, and only for its keys. So a briefly missing file never
//! causes a fallback to another identity, and an edit never redirects a running backup to another server.

use std::{path::PathBuf, sync::Arc, time::Duration};

use object_store::{
    CredentialProvider,
    aws::{AmazonS3ConfigKey as Setting, AwsCredential},
};
use replicator_terminal::read_text;
use tokio::{sync::Mutex, task::spawn_blocking, time::sleep};

use super::profile::Profile;

/// How long new keys must stay unchanged before they are used, because a partially written secret looks valid.
const SETTLING_TIME: Duration = Duration::from_secs(1);

/// An S3 credentials file, and the profile to read from it.
#[derive(Debug, Clone)]
pub(super) struct KeysFile {
    pub(super) path: PathBuf,
    pub(super) profile: String,
}

impl KeysFile {
    /// Returns the keys, or None if the file can't be read or lacks a part of them.
    async fn read(&self) -> Option<AwsCredential> {
        let path = self.path.clone();
        // A second read from a pipe could block for ever.
        let text = spawn_blocking(move || path.is_file().then(|| read_text(&path))).await.ok()??.ok()?;
        let settings = Profile::parse(&text, &self.profile).settings();
        collect_keys(|wanted| settings.iter().rfind(|(name, _)| name == wanted).map(|(_, value)| value.clone()))
    }
}

/// Looks up the parts of the keys with `value_of`. Returns None without an id or a secret.
pub(super) fn collect_keys(value_of: impl Fn(&Setting) -> Option<String>) -> Option<AwsCredential> {
    Some(AwsCredential {
        key_id: value_of(&Setting::AccessKeyId)?,
        secret_key: value_of(&Setting::SecretAccessKey)?,
        token: value_of(&Setting::Token),
    })
}

/// Provides the last complete credentials seen in a file. Rereads the file for each request.
#[derive(Debug)]
pub(super) struct RotatingKeys {
    file: KeysFile,
    current: Mutex<Arc<AwsCredential>>,
}

impl RotatingKeys {
    pub(super) fn new(file: KeysFile, first: AwsCredential) -> Self {
        Self { file, current: Mutex::new(Arc::new(first)) }
    }
}

#[tonic::async_trait]
impl CredentialProvider for RotatingKeys {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        // Requests wait while new keys settle, because the old ones may be revoked already.
        let mut current = self.current.lock().await;
        if let Some(new) = self.file.read().await.filter(|new| *new != **current) {
            sleep(SETTLING_TIME).await;
            if self.file.read().await.as_ref() == Some(&new) {
                *current = Arc::new(new);
            }
        }
        Ok(current.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn missing_or_half_written_file_keeps_the_old_keys() {
        let dir = tempfile::tempdir().unwrap();
        let file = KeysFile { path: dir.path().join("credentials"), profile: "default".into() };
        let keys = RotatingKeys::new(file.clone(), collect_keys(|_| Some("old".into())).unwrap());
        let secret = async || keys.get_credential().await.unwrap().secret_key.clone();
        let write = |secret: &str| fs::write(&file.path, format!("access_key_id = id\nsecret_access_key = {secret}"));
        assert_eq!(secret().await, "old");
        write("").unwrap();
        assert_eq!(secret().await, "old");
        write("ne").unwrap();
        let finish = async {
            sleep(SETTLING_TIME / 2).await;
            write("new").unwrap();
        };
        assert_eq!(tokio::join!(secret(), finish).0, "old");
        assert_eq!(secret().await, "new");
    }
}
