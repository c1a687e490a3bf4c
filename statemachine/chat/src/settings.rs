//! Settings that operators of the cluster change while the chat runs.
//!
//! They override the genesis configuration, which is immutable. Only the cluster's operators can change them; the chat
//! accounts listed in the `operators` setting can't.

use replicator_proto::chat::v1::{ChangeSettings, Setting, Settings, chat_response};
use statemachine::{Context, Output};

use crate::{Chat, config::KEYS, encode::reply, refusal::Refusal};

/// The user name on calls by a cluster operator. It can't be forged: nodes let only operators choose a user name, and
/// all other user names have a prefix, such as `certificate:`.
const OPERATOR: &str = "operator";

pub(crate) fn check_operator(context: &Context) -> Result<(), Refusal> {
    if context.user() == Some(OPERATOR) {
        return Ok(());
    }
    Err(Refusal::invalid("only an operator of the cluster can manage the server's settings, invitations and blocks"))
}

impl Chat {
    pub(crate) fn change_settings(
        &mut self,
        context: &Context,
        change: ChangeSettings,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        check_operator(context)?;
        let mut config = self.config.clone();
        for Setting { key, value, .. } in &change.settings {
            config.set(key, value).map_err(Refusal::invalid)?;
        }
        config.check().map_err(Refusal::invalid)?;
        let file_capacity = config.file_capacity(self.messages.bytes());
        for (key, used, max) in [
            ("max_accounts", self.accounts.len() as u64, config.accounts_max),
            ("max_stored_bytes", self.messages.bytes(), config.stored_bytes_max),
            ("max_file_bytes", self.files.bytes(), file_capacity),
        ] {
            if used > max {
                return Err(Refusal::invalid(format!("{key} would be {max}, and {used} are used")));
            }
        }
        self.config = config;
        self.changed_settings.extend(change.settings.into_iter().map(|setting| (setting.key, setting.value)));
        self.reply_settings(output);
        Ok(())
    }

    pub(crate) fn list_settings(&self, context: &Context, output: &mut Output) -> Result<(), Refusal> {
        check_operator(context)?;
        self.reply_settings(output);
        Ok(())
    }

    fn reply_settings(&self, output: &mut Output) {
        let setting = |key: &str| {
            let used = match key {
                "max_accounts" => Some(self.accounts.len() as u64),
                "max_stored_bytes" => Some(self.messages.bytes()),
                "max_file_bytes" => Some(self.files.bytes()),
                _ => None,
            };
            let value = if key == "max_file_bytes" { self.file_capacity().to_string() } else { self.config.value(key) };
            Setting { key: key.to_owned(), value, used }
        };
        reply(output, chat_response::Result::Settings(Settings { settings: KEYS.map(setting).into() }));
    }

    /// Restores a setting that was changed.
    pub(crate) fn restore_setting(&mut self, key: &str, value: &str) -> Result<(), String> {
        self.config.set(key, value)?;
        match self.changed_settings.insert(key.to_owned(), value.to_owned()) {
            None => Ok(()),
            Some(_) => Err(format!("{key} has two records")),
        }
    }
}
