//! The accounts that sessions are logged in to.

use std::collections::BTreeMap;

use replicator_proto::chat::v1::{LoggedIn, LoggedOut, chat_push::Event, chat_response};
use statemachine::{Context, Output, SessionId};

use crate::{
    Chat,
    accounts::{Account, AccountId, Identity},
    encode::{push, reply},
    refusal::Refusal,
};

#[derive(Debug)]
pub(crate) struct Login {
    pub(crate) identity: Identity,
    /// Value of `Logins::uses` when this login was last used, for LRU eviction. Snapshots preserve the order, but not
    /// the values.
    used: u64,
    /// Identifies the login to clients, which must not learn the ids of other sessions.
    pub(crate) id: u64,
    /// When the session has logged in, or 0 if an earlier version of the module didn't record it.
    pub(crate) since_us: i64,
    /// Id of the session's device, if it has a device key. *Invariant:* the account has this device.
    pub(crate) device: Option<u64>,
}

/// All logged-in sessions.
///
/// *Invariant:* the account of each login exists, and its `sessions` are exactly those of its logins.
#[derive(Debug, Default)]
pub(crate) struct Logins {
    by_session: BTreeMap<SessionId, Login>,
    uses: u64,
    /// The greatest id of any login so far.
    pub(crate) last_id: u64,
}

impl Logins {
    /// The account that the session is logged in to.
    pub(crate) fn get(&self, session: SessionId) -> Result<&Identity, Refusal> {
        self.by_session.get(&session).map(|login| &login.identity).ok_or(Refusal::NOT_LOGGED_IN)
    }

    pub(crate) fn login(&self, session: SessionId) -> Option<&Login> {
        self.by_session.get(&session)
    }

    pub(crate) fn login_mut(&mut self, session: SessionId) -> Option<&mut Login> {
        self.by_session.get_mut(&session)
    }

    /// Marks the session's login, if it has one, as the most recently used.
    pub(crate) fn used(&mut self, session: SessionId) {
        if let Some(login) = self.by_session.get_mut(&session) {
            self.uses += 1;
            login.used = self.uses;
        }
    }

    /// The least recently used of these sessions.
    pub(crate) fn least_used(&self, sessions: &[SessionId]) -> Option<SessionId> {
        sessions.iter().copied().min_by_key(|session| self.by_session.get(session).map(|login| login.used))
    }

    /// All logins, least recently used first.
    pub(crate) fn by_use(&self) -> impl Iterator<Item = (SessionId, &Login)> {
        let mut logins: Vec<_> = self.by_session.iter().map(|(session, login)| (login.used, *session)).collect();
        logins.sort_unstable();
        logins.into_iter().map(|(_, session)| (session, &self.by_session[&session]))
    }
}

impl Chat {
    /// Fails if `session` is already logged in to an account other than `account`.
    pub(crate) fn check_other_login(&self, session: SessionId, account: &str) -> Result<(), Refusal> {
        match self.logins.get(session) {
            Ok(current) if *current.name != *account => Err(Refusal::ALREADY_LOGGED_IN),
            _ => Ok(()),
        }
    }

    /// Logs in a session, whose signature must have been verified.
    ///
    /// This always succeeds: if the account has too many sessions, the least recently used one is logged out. That
    /// session may belong to a device that no longer exists.
    pub(crate) fn enter(&mut self, context: &Context, own: AccountId, device: Option<u64>, output: &mut Output) {
        let account = self.accounts.get(own).expect("the account was found");
        let is_new = self.logins.get(context.session).is_err();
        let full = is_new && account.sessions.len() as u64 >= self.config.account_sessions_max;
        let forgotten = if full { self.logins.least_used(&account.sessions) } else { None };
        let (identity, unread) = (account.identity.clone(), account.mailbox.unread.len() as u64);
        let account = identity.name.to_string();
        if let Some(forgotten) = forgotten {
            self.log_out(forgotten);
            push(output, [forgotten], || Event::LoggedOut(LoggedOut {}));
        }
        self.log_in(context.session, identity, context.time_us);
        if let Some(device) = device {
            self.logins.login_mut(context.session).expect("the session is logged in").device = Some(device);
            self.use_device(own, device, context.time_us);
        }
        reply(output, chat_response::Result::LoggedIn(LoggedIn { account, unread, unread_in_groups: None }));
    }

    /// Logs a session in to an existing account. Returns false if the session was logged in to this account already.
    pub(crate) fn log_in(&mut self, session: SessionId, identity: Identity, since_us: i64) -> bool {
        let account = self.accounts.get_mut(identity.id).expect("who logs in exists");
        let Err(place) = account.sessions.binary_search(&session) else { return false };
        account.sessions.insert(place, session);
        self.logins.last_id += 1;
        let login = Login { identity, used: 0, id: self.logins.last_id, since_us, device: None };
        self.logins.by_session.insert(session, login);
        self.logins.used(session);
        true
    }

    /// Logs a session out. Returns whether it was logged in.
    pub(crate) fn log_out(&mut self, session: SessionId) -> bool {
        let Some(Login { identity, .. }) = self.logins.by_session.remove(&session) else { return false };
        self.files.drop_upload(session);
        let account = self.accounts.get_mut(identity.id).expect("who is logged in exists");
        let place = account.sessions.binary_search(&session).expect("an account knows its sessions");
        account.sessions.remove(place);
        true
    }

    /// Logs out a session that was closed or has expired. Its device counts as used until now.
    pub(crate) fn leave(&mut self, session: SessionId, time_us: i64) -> bool {
        let used = self.logins.login(session).and_then(|login| Some((login.identity.id, login.device?)));
        if let Some((own, device)) = used {
            self.use_device(own, device, time_us);
        }
        self.log_out(session)
    }

    /// Removes an account, and logs out its sessions.
    pub(crate) fn remove_account(&mut self, id: AccountId) -> Option<Account> {
        self.end_issued_codes(id);
        let account = self.accounts.remove(id)?;
        for session in &account.sessions {
            self.logins.by_session.remove(session);
            self.files.drop_upload(*session);
        }
        self.drop_missing_operators();
        Some(account)
    }
}
