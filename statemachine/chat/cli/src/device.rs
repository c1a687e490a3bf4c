//! The key of this device, which logs in without the password.
//!
//! The chat module invalidates a device key after 30 days without use, when another device revokes it or changes the
//! password, and when the cluster is restored. The user must then enter the password again.

use std::fs;

use anyhow::{Context as _, Result};
use replicator_client::Session;
use replicator_proto::chat::v1::{self as chat, chat_request::Action};
use serde::{Deserialize, Serialize};

use crate::{
    account::{self, Reply, unexpected},
    args::Global,
    keys::AccountKey,
    state::Store,
};

/// Extension of the file with this device's key, in the folder of saved logins.
const EXTENSION: &str = "device";

/// The saved key of this device, and the login that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Device {
    account: String,
    /// The id that the chat module gave to this device's login.
    pub(crate) login_id: u64,
    /// The secret key in hexadecimal digits.
    secret: String,
}

impl Device {
    /// Loads this device's key for `account`. A corrupt file counts as missing, because a password login creates a new
    /// key.
    pub(crate) fn load(store: &Store, account: &str) -> Option<Self> {
        let content = fs::read(store.path(account, EXTENSION)).ok()?;
        serde_json::from_slice(&content).ok().filter(|device: &Self| device.account == account)
    }

    pub(crate) fn forget(store: &Store, account: &str) -> Result<()> {
        store.remove(account, EXTENSION)
    }

    /// Makes a key for this device, in a session that has just logged in with the password.
    pub(crate) async fn add(global: &Global, store: &Store, session: &Session, account: &str) -> Result<()> {
        let mut secret = [0; 32];
        getrandom::fill(&mut secret).context("no random numbers")?;
        let public_key = AccountKey::of_device(account, secret).public_key().to_vec();
        let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let name = format!("chat on {}", host.trim()).chars().take(60).collect();
        let request = Action::AddDevice(chat::AddDevice { public_key, name });
        let (Reply::DeviceAdded(added), _) = account::execute(global, session, request, account).await? else {
            return Err(unexpected());
        };
        let secret = base16ct::lower::encode_string(&secret);
        let device = Self { account: account.to_owned(), login_id: added.login_id, secret };
        let content = serde_json::to_vec(&device).context("a key always encodes")?;
        store.replace(&store.path(account, EXTENSION), &content, true)
    }

    /// Builds the request that logs `session` in with this device's key. Returns `None` if the saved key is corrupt.
    pub(crate) fn login(&self, session: &Session) -> Option<Action> {
        let secret = base16ct::mixed::decode_vec(&self.secret).ok()?;
        let key = AccountKey::of_device(&self.account, secret.try_into().ok()?);
        let signature = key.sign_login(session.id());
        Some(Action::DeviceLogin(chat::DeviceLogin {
            account: self.account.clone(),
            login_id: self.login_id,
            signature,
        }))
    }
}
