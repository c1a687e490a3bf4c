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
        for name in &mut config.operators {
            let account = self.accounts.find_typed(name).ok_or_else(|| Refusal::no_such_account(name))?;
            *name = account.identity.name.to_string();
        }
        for (key, used, _) in self.totals() {
            let value = config.value(key);
            if value != self.config.value(key) && value.parse().is_ok_and(|max: u64| used > max) {
                return Err(Refusal::invalid(format!("{key} would be {value}, and {used} are used")));
            }
        }
        let dismissed = self.config.operators.iter().filter(|name| !config.is_operator(name));
        let dismissed: Vec<_> = dismissed.filter_map(|name| Some(self.accounts.find(name)?.identity.id)).collect();
        dismissed.into_iter().for_each(|id| self.end_issued_codes(id));
        self.config = config;
        for Setting { key, .. } in change.settings {
            self.note_setting(&key);
        }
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
            let used = self.totals().into_iter().find(|(total, ..)| *total == key).map(|(_, used, _)| used);
            Setting { key: key.to_owned(), value: self.config.value(key), used }
        };
        reply(output, chat_response::Result::Settings(Settings { settings: KEYS.map(setting).into() }));
    }

    /// Records that a setting no longer has the value of the genesis configuration.
    fn note_setting(&mut self, key: &str) {
        self.changed_settings.insert(key.to_owned(), self.config.value(key));
    }

    /// Removes the names without an account from the setting `operators`.
    pub(crate) fn drop_missing_operators(&mut self) {
        let before = self.config.operators.len();
        self.config.operators.retain(|name| self.accounts.find(name).is_some());
        if self.config.operators.len() < before {
            self.note_setting("operators");
        }
    }

    /// Restores a setting that was changed.
    pub(crate) fn restore_setting(&mut self, schema: u32, key: &str, value: &str) -> Result<(), String> {
        self.config.set(key, value)?;
        // Before schema 5, the setting could name accounts that didn't exist yet. All accounts precede this record.
        if key == "operators"
            && schema >= 5
            && let Some(name) = self.config.operators.iter().find(|name| self.accounts.find(name).is_none())
        {
            return Err(format!("the operator {name:?} has no account"));
        }
        match self.changed_settings.insert(key.to_owned(), value.to_owned()) {
            None => Ok(()),
            Some(_) => Err(format!("{key} has two records")),
        }
    }
}
