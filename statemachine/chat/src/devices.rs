//! Devices with their own key pair. They log in without the password, and can be logged out from other devices.

use replicator_proto::chat::v1::{
    AccountDetails, AddDevice, DeviceAdded, DeviceLogin, Done, EndLogin, LoggedOut, LoginInfo, chat_push::Event,
    chat_response,
};
use statemachine::{Context, Output, SessionId};

use crate::{
    Chat,
    accounts::AccountId,
    config::NO_LIMIT,
    credentials::{PublicKey, signature},
    encode::{push, reply},
    notifications::Subscription,
    refusal::Refusal,
};

/// How long a device's key remains valid without being used: 30 days.
const UNUSED_US_MAX: i64 = 30 * 24 * 3_600 * 1_000_000;
const DEVICES_MAX: usize = 32;
const DEVICE_NAME_BYTES_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct Device {
    /// The id of the [`Login`](crate::logins::Login) that has added the device.
    pub(crate) id: u64,
    pub(crate) key: PublicKey,
    pub(crate) name: Box<str>,
    pub(crate) since_us: i64,
    /// When a session of the device has last begun or ended.
    pub(crate) used_us: i64,
    /// The device's Web Push subscription, if any.
    pub(crate) web_push: Option<Box<Subscription>>,
}

impl Device {
    /// Whether the device's key can still be used to log in.
    pub(crate) fn is_valid(&self, now_us: i64) -> bool {
        now_us - self.used_us <= UNUSED_US_MAX
    }
}

impl Chat {
    /// Returns the session's device, or `None` if the session isn't logged in or has no device key.
    pub(crate) fn device(&self, session: SessionId) -> Option<&Device> {
        let login = self.logins.login(session)?;
        let account = self.accounts.get(login.identity.id)?;
        account.devices.iter().find(|device| Some(device.id) == login.device)
    }

    pub(crate) fn add_device(
        &mut self,
        context: &Context,
        add: &AddDevice,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let account = self.own(context.session)?;
        if self.device(context.session).is_some() {
            return Err(Refusal::invalid("this login has a device key already"));
        }
        let key = PublicKey::new(&add.public_key)?;
        if add.name.is_empty() || add.name.len() > DEVICE_NAME_BYTES_MAX || add.name.contains(char::is_control) {
            return Err(Refusal::invalid("a device's name has 1 to 64 bytes, without control characters"));
        }
        let own = account.identity.id;
        if account.devices.len() >= DEVICES_MAX {
            let unused = account.devices.iter().min_by_key(|device| (device.used_us, device.id));
            let unused = unused.expect("there are many devices").id;
            self.remove_device(own, unused, output);
        }
        let login = self.logins.login_mut(context.session).expect("the session is logged in");
        let id = login.id;
        login.device = Some(id);
        let (name, since_us) = (add.name.as_str().into(), context.time_us);
        let device = Device { id, key, name, since_us, used_us: since_us, web_push: None };
        self.accounts.get_mut(own).expect("who is logged in exists").devices.push(device);
        reply(output, chat_response::Result::DeviceAdded(DeviceAdded { login_id: id }));
        Ok(())
    }

    pub(crate) fn device_login(
        &mut self,
        context: &Context,
        login: &DeviceLogin,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        self.check_other_login(context.session, &login.account)?;
        let signature = signature(&login.signature)?;
        let account = self.accounts.find(&login.account).ok_or(Refusal::NO_SUCH_DEVICE)?;
        let device = account.devices.iter().find(|device| device.id == login.login_id);
        let device = device.filter(|device| device.is_valid(context.time_us));
        let device = device.ok_or(Refusal::NO_SUCH_DEVICE)?;
        if !device.key.verifies_login(context.session, &login.account, signature) {
            return Err(Refusal::WRONG_PASSWORD);
        }
        let (own, id) = (account.identity.id, device.id);
        self.enter(context, own, Some(id), output);
        Ok(())
    }

    /// Updates the device's `used_us`, which postpones the expiry of its key.
    pub(crate) fn use_device(&mut self, own: AccountId, id: u64, time_us: i64) {
        let account = self.accounts.get_mut(own);
        let device = account.and_then(|account| account.devices.iter_mut().find(|device| device.id == id));
        if let Some(device) = device {
            device.used_us = time_us.max(device.used_us);
        }
    }

    /// Removes a device's key, and logs out its sessions.
    fn remove_device(&mut self, own: AccountId, id: u64, output: &mut Output) {
        let account = self.accounts.get_mut(own).expect("who is logged in exists");
        account.devices.retain(|device| device.id != id);
        let sessions = account.sessions.clone();
        let is_of_device =
            |session: &SessionId| self.logins.login(*session).is_some_and(|login| login.device == Some(id));
        let ended: Vec<SessionId> = sessions.into_iter().filter(is_of_device).collect();
        self.end_sessions(&ended, output);
    }

    pub(crate) fn end_sessions(&mut self, ended: &[SessionId], output: &mut Output) {
        for session in ended {
            self.log_out(*session);
        }
        push(output, ended.iter().copied(), || Event::LoggedOut(LoggedOut {}));
    }

    pub(crate) fn end_login(&mut self, context: &Context, end: &EndLogin, output: &mut Output) -> Result<(), Refusal> {
        let account = self.own(context.session)?;
        let (own, id) = (account.identity.id, end.login_id);
        if account.devices.iter().any(|device| device.id == id) {
            self.remove_device(own, id, output);
        } else {
            let is_it = |session: &&SessionId| self.logins.login(**session).is_some_and(|login| login.id == id);
            let ended = *account.sessions.iter().find(is_it).ok_or(Refusal::NO_SUCH_LOGIN)?;
            self.end_sessions(&[ended], output);
        }
        // A client that logs itself out can be trusted to forget the topics.
        if self.logins.login(context.session).is_some() {
            self.replace_topics_of(context, own, output);
        }
        reply(output, chat_response::Result::Done(Done {}));
        Ok(())
    }

    /// Logs out all sessions of the account `own` but the caller's, and removes all its devices but the caller's.
    pub(crate) fn end_other_logins(&mut self, context: &Context, own: AccountId, output: &mut Output) {
        let device = self.device(context.session).map(|device| device.id);
        let account = self.accounts.get_mut(own).expect("the account was found");
        account.devices.retain(|known| Some(known.id) == device);
        let ended: Vec<SessionId> =
            account.sessions.iter().copied().filter(|other| *other != context.session).collect();
        self.end_sessions(&ended, output);
        self.replace_topics_of(context, own, output);
    }

    pub(crate) fn get_account(&self, session: SessionId, output: &mut Output) -> Result<(), Refusal> {
        let own = self.own(session)?;
        let this = self.logins.login(session);
        let limit_or_zero = |limit| if limit == NO_LIMIT { 0 } else { limit };
        let mut logins: Vec<LoginInfo> = own
            .devices
            .iter()
            .map(|device| LoginInfo {
                id: device.id,
                device: device.name.to_string(),
                since_us: device.since_us,
                last_login_us: device.used_us,
                sessions: 0,
                is_this: this.is_some_and(|login| login.device == Some(device.id)),
            })
            .collect();
        for session in &own.sessions {
            let Some(login) = self.logins.login(*session) else { continue };
            if let Some(info) = login.device.and_then(|id| logins.iter_mut().find(|info| info.id == id)) {
                info.sessions += 1;
                continue;
            }
            let (since_us, is_this) = (login.since_us, this.is_some_and(|this| this.id == login.id));
            logins.push(LoginInfo {
                id: login.id,
                since_us,
                last_login_us: since_us,
                sessions: 1,
                is_this,
                ..LoginInfo::default()
            });
        }
        reply(
            output,
            chat_response::Result::AccountDetails(AccountDetails {
                account: own.identity.name.to_string(),
                id: own.identity.id,
                has_recovery_key: own.recovery.is_some(),
                logins,
                mailbox_messages: own.mailbox.received.len() as u64,
                mailbox_messages_max: limit_or_zero(self.config.mailbox_messages_max),
                file_bytes: self.files.bytes(),
                file_bytes_max: limit_or_zero(self.config.file_bytes_max),
                text_bytes_max: self.config.text_bytes_max,
                is_operator: self.config.is_operator(&own.identity.name),
                web_push_key: self.web_push_key().unwrap_or_default().into(),
                web_push_endpoint: self
                    .device(session)
                    .and_then(|device| device.web_push.as_ref())
                    .map_or_else(String::new, |subscription| subscription.recipient.endpoint.to_string()),
            }),
        );
        Ok(())
    }
}
