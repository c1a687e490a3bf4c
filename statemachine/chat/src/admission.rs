//! Access control: who may register, invitations, and blocked accounts. The cluster's operators manage these.

use std::collections::{BTreeMap, BTreeSet};

use replicator_proto::chat::v1::{Accounts, Block, Done, Register, RegisterInvited, SetInvitation, chat_response};
use statemachine::{Context, Output};

use crate::{
    Chat,
    accounts::AccountId,
    config::Registration,
    encode::reply,
    records::{Fields, record},
    refusal::Refusal,
    settings::check_operator,
    snapshot::{BLOCKED, INVITATION},
};

const INVITATIONS_MAX: usize = 10_000;
/// Maximum number of blocked accounts. Bounded because they are listed in a single response.
const BLOCKED_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Admission {
    /// Invitations, keyed by their [`normalized`] code. Expired invitations are purged by the next `SetInvitation`.
    invitations: BTreeMap<String, Invitation>,
    /// Blocked accounts. *Invariant:* these accounts exist, and have neither sessions nor devices.
    blocked: BTreeSet<AccountId>,
}

#[derive(Debug)]
struct Invitation {
    /// Number of accounts that can still be registered with this invitation.
    uses: u64,
    until_us: i64,
}

/// Normalizes an invitation code: keeps ASCII letters and digits, in upper case, and maps `O` to `0`, and `I` and `L`
/// to `1`.
fn normalized(code: &str) -> String {
    let characters = code.chars().filter(char::is_ascii_alphanumeric).map(|c| match c.to_ascii_uppercase() {
        'O' => '0',
        'I' | 'L' => '1',
        c => c,
    });
    characters.collect()
}

impl Admission {
    pub(crate) fn check_unblocked(&self, account: AccountId) -> Result<(), Refusal> {
        if self.blocked.contains(&account) { Err(Refusal::BLOCKED) } else { Ok(()) }
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = Vec<u8>> {
        let invitations = self.invitations.iter().map(|(code, Invitation { uses, until_us })| {
            record(INVITATION, &[&uses.to_le_bytes(), &until_us.to_le_bytes(), code.as_bytes()])
        });
        invitations.chain(self.blocked.iter().map(|account| record(BLOCKED, &[&account.to_le_bytes()])))
    }

    pub(crate) fn restore_invitation(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let invitation = Invitation { uses: fields.number()?, until_us: fields.time()? };
        if invitation.uses == 0 || self.invitations.insert(fields.rest()?.to_owned(), invitation).is_some() {
            return Err("an invitation is used up, or has two records".to_owned());
        }
        Ok(())
    }
}

impl Chat {
    /// Whether the caller may register only with an invitation.
    fn needs_invitation(&self, context: &Context) -> bool {
        // Only an operator can issue a certificate. Other users may be anybody, such as those of a login provider.
        let has_certificate = context.user().is_some_and(|user| user.starts_with("certificate:"));
        match self.config.registration {
            Registration::Open => false,
            Registration::Known => !has_certificate && check_operator(context).is_err(),
            Registration::Invited => true,
        }
    }

    pub(crate) fn register_uninvited(
        &mut self,
        context: &Context,
        register: &Register,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        if self.needs_invitation(context) {
            return Err(Refusal::INVITATION_NEEDED);
        }
        self.register(context, register, output)
    }

    pub(crate) fn register_invited(
        &mut self,
        context: &Context,
        invited: RegisterInvited,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let (code, register) = (normalized(&invited.code), invited.register.unwrap_or_default());
        if !self.needs_invitation(context) {
            return self.register(context, &register, output);
        }
        if self.admission.invitations.get(&code).is_none_or(|invitation| invitation.until_us <= context.time_us) {
            return Err(Refusal::NO_SUCH_INVITATION);
        }
        self.register(context, &register, output)?;
        let invitation = self.admission.invitations.get_mut(&code).expect("the invitation was found");
        invitation.uses -= 1;
        if invitation.uses == 0 {
            self.admission.invitations.remove(&code);
        }
        Ok(())
    }

    pub(crate) fn set_invitation(
        &mut self,
        context: &Context,
        set: &SetInvitation,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        check_operator(context)?;
        let (code, invitations) = (normalized(&set.code), &mut self.admission.invitations);
        let is_valid = |invitation: &Invitation| invitation.until_us > context.time_us;
        if set.uses == 0 {
            invitations.remove(&code).ok_or_else(|| Refusal::invalid("there is no invitation with this code"))?;
        } else if !(16..=64).contains(&code.len()) {
            return Err(Refusal::invalid("an invitation's code has 16 to 64 letters and digits"));
        } else if invitations.values().filter(|invitation| is_valid(invitation)).count() >= INVITATIONS_MAX {
            return Err(Refusal::limit_reached("there are 10000 invitations; withdraw one, or wait until some expire"));
        } else {
            let until_us = context.time_us.saturating_add(i64::from(set.valid_s) * 1_000_000);
            invitations.insert(code, Invitation { uses: set.uses.into(), until_us });
        }
        invitations.retain(|_, invitation| is_valid(invitation));
        reply(output, chat_response::Result::Done(Done {}));
        Ok(())
    }

    pub(crate) fn block(&mut self, context: &Context, block: &Block, output: &mut Output) -> Result<(), Refusal> {
        check_operator(context)?;
        let account =
            self.accounts.find_typed(&block.account).ok_or_else(|| Refusal::no_such_account(&block.account))?;
        let id = account.identity.id;
        if !block.is_blocked {
            self.admission.blocked.remove(&id);
        } else if self.admission.blocked.len() >= BLOCKED_MAX {
            return Err(Refusal::limit_reached("10000 accounts are blocked; unblock one first"));
        } else if self.admission.blocked.insert(id) {
            self.shut_out(context, id, output);
        }
        reply(output, chat_response::Result::Done(Done {}));
        Ok(())
    }

    /// Cuts a blocked account off from new messages: ends its sessions, removes its devices and their Web Push
    /// subscriptions, and replaces its groups' topics.
    fn shut_out(&mut self, context: &Context, id: AccountId, output: &mut Output) {
        let account = self.accounts.get_mut(id).expect("the account was found");
        account.devices.clear();
        let sessions = account.sessions.clone();
        self.end_issued_codes(id);
        self.replace_topics_of(context, id, output);
        self.end_sessions(&sessions, output);
    }

    pub(crate) fn list_blocked(&self, context: &Context, output: &mut Output) -> Result<(), Refusal> {
        check_operator(context)?;
        let accounts = self.names(&self.admission.blocked);
        reply(output, chat_response::Result::Accounts(Accounts { accounts, ..Accounts::default() }));
        Ok(())
    }

    pub(crate) fn restore_blocked(&mut self, mut fields: Fields<'_>) -> Result<(), String> {
        let id = fields.number()?;
        if self.accounts.is_deleted(id) || !self.admission.blocked.insert(id) {
            return Err(format!("the blocked account {id} doesn't exist, or has two records"));
        }
        fields.end()
    }
}
