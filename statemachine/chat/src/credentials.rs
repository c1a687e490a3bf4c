//! Authentication: a session logs in, or changes an account's key, by signing its session id with the account's key.

use ed25519_dalek::{Signature, VerifyingKey};
use replicator_proto::chat::v1::{ChangePassword, Done, Login, SetRecoveryKey, chat_response};
use statemachine::{Context, Output, SessionId};

use crate::{Chat, accounts::AccountId, encode::reply, refusal::Refusal};

/// Start of the message that is signed to log in. The session's id and the account's name follow.
const LOGIN_PREFIX: &[u8] = b"chat.v1 login\0";

/// Start of the message that is signed to change the password. The session's id, the new key and the account's name
/// follow.
const PASSWORD_PREFIX: &[u8] = b"chat.v1 password\0";
/// Start of the message that is signed to change the recovery code. The session's id, the code's new key and the
/// account's name follow.
const RECOVERY_PREFIX: &[u8] = b"chat.v1 recovery\0";

/// An Ed25519 public key of an account, a recovery code or a device. Clients derive an account's key from the password,
/// and a recovery key from the recovery code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PublicKey(pub(crate) [u8; 32]);

/// An account's recovery code, which can set a new password once.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Recovery {
    pub(crate) key: PublicKey,
    /// The account that has set the code: the owner or an operator. 0 if an earlier schema didn't record it.
    pub(crate) issuer: AccountId,
}

impl PublicKey {
    /// Checks a public key that a client has sent.
    pub(crate) fn new(bytes: &[u8]) -> Result<Self, Refusal> {
        let bytes: [u8; 32] = bytes.try_into().map_err(|_| Refusal::invalid("a public key has 32 bytes"))?;
        match VerifyingKey::from_bytes(&bytes) {
            // With a weak key, some signatures are valid for every message.
            Ok(key) if !key.is_weak() => Ok(Self(bytes)),
            _ => Err(Refusal::invalid("the public key isn't a usable Ed25519 key")),
        }
    }

    /// Whether `signature` proves that `session` may log in as `account`.
    pub(crate) fn verifies_login(&self, session: SessionId, account: &str, signature: &[u8; 64]) -> bool {
        self.verifies(&[LOGIN_PREFIX, &session.0, account.as_bytes()], signature)
    }

    fn verifies(&self, message: &[&[u8]], signature: &[u8; 64]) -> bool {
        VerifyingKey::from_bytes(&self.0)
            .is_ok_and(|key| key.verify_strict(&message.concat(), &Signature::from_bytes(signature)).is_ok())
    }
}

pub(crate) fn signature(bytes: &[u8]) -> Result<&[u8; 64], Refusal> {
    bytes.try_into().map_err(|_| Refusal::invalid("a signature has 64 bytes"))
}

impl Chat {
    pub(crate) fn login(&mut self, context: &Context, login: &Login, output: &mut Output) -> Result<(), Refusal> {
        self.check_other_login(context.session, &login.account)?;
        let signature = signature(&login.signature)?;
        let account = self.accounts.find(&login.account).ok_or(Refusal::WRONG_PASSWORD)?;
        if !account.key.verifies_login(context.session, &login.account, signature) {
            return Err(Refusal::WRONG_PASSWORD);
        }
        self.admission.check_unblocked(account.identity.id)?;
        self.enter(context, account.identity.id, None, output);
        Ok(())
    }

    /// Changes an account's key, and ends its other logins and all recovery codes that the old key could have set. The
    /// request must be signed with the old key, or with the key of the recovery code.
    pub(crate) fn change_password(
        &mut self,
        context: &Context,
        change: &ChangePassword,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let signature = signature(&change.signature)?;
        let key = PublicKey::new(&change.public_key)?;
        let account = self.accounts.find(&change.account).ok_or(Refusal::WRONG_PASSWORD)?;
        let signed = [PASSWORD_PREFIX, &context.session.0, &key.0, change.account.as_bytes()];
        let mut keys = [Some(account.key), account.recovery.map(|recovery| recovery.key)].into_iter().flatten();
        if !keys.any(|key| key.verifies(&signed, signature)) {
            return Err(Refusal::WRONG_PASSWORD);
        }
        let id = account.identity.id;
        self.admission.check_unblocked(id)?;
        let account = self.accounts.get_mut(id).expect("the account was found");
        (account.key, account.recovery) = (key, None);
        self.end_issued_codes(id);
        self.end_other_logins(context, id, output);
        reply(output, chat_response::Result::Done(Done {}));
        Ok(())
    }

    /// Sets, changes or removes the key of a recovery code. The request must be signed with the caller's key.
    pub(crate) fn set_recovery_key(
        &mut self,
        session: SessionId,
        set: &SetRecoveryKey,
        output: &mut Output,
    ) -> Result<(), Refusal> {
        let own = self.own(session)?;
        let account = match &set.account[..] {
            "" => own,
            _ if !self.config.is_operator(&own.identity.name) => {
                return Err(Refusal::invalid("only operators can issue a recovery code for somebody else"));
            }
            name => self.accounts.find(name).ok_or_else(|| Refusal::no_such_account(name))?,
        };
        let signature = signature(&set.signature)?;
        let key = if set.public_key.is_empty() { None } else { Some(PublicKey::new(&set.public_key)?) };
        let signed = [RECOVERY_PREFIX, &session.0, &set.public_key, account.identity.name.as_bytes()];
        if !own.key.verifies(&signed, signature) {
            return Err(Refusal::WRONG_PASSWORD);
        }
        let (issuer, id) = (own.identity.id, account.identity.id);
        let account = self.accounts.get_mut(id).expect("the account was found");
        account.recovery = key.map(|key| Recovery { key, issuer });
        reply(output, chat_response::Result::Done(Done {}));
        Ok(())
    }

    /// If `issuer` is an operator, removes the recovery codes that it has set for other accounts. Must precede the end of
    /// its role.
    pub(crate) fn end_issued_codes(&mut self, issuer: AccountId) {
        if self.accounts.get(issuer).is_some_and(|account| self.config.is_operator(&account.identity.name)) {
            for account in self.accounts.iter_mut().filter(|account| account.identity.id != issuer) {
                account.recovery.take_if(|recovery| recovery.issuer == issuer);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weak_keys_are_refused() {
        // Two weak keys: the curve's neutral element, and its point of order two.
        let mut neutral = [0; 32];
        neutral[0] = 1;
        let mut order_two = [0xff; 32];
        (order_two[0], order_two[31]) = (0xec, 0x7f);
        for bytes in [neutral, order_two] {
            assert_eq!(
                PublicKey::new(&bytes),
                Err(Refusal::invalid("the public key isn't a usable Ed25519 key")),
                "{bytes:?}"
            );
        }
    }

    #[test]
    fn malformed_keys_are_refused() {
        assert!(PublicKey::new(&[1; 31]).is_err());
        assert!(PublicKey::new(&[2; 32]).is_err());
    }
}
