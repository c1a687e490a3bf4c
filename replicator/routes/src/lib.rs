//! The host's part in an HTTP request to a module's routes or webhooks, without any I/O. Start at
//! [`exchange::Exchange`].
//!
//! Most sources belong to the crate `service`, which `module new` copies: its test harness plays the host, and its
//! modules must parse forms exactly as nodes do.

#[path = "../../../statemachine/service/src/http/exchange.rs"]
pub mod exchange;
#[path = "../../../statemachine/service/src/http/fields.rs"]
pub mod fields;
#[path = "../../../statemachine/service/src/http/form.rs"]
pub mod form;
pub mod passwords;
#[path = "../../../statemachine/service/src/http/stand_ins.rs"]
pub mod stand_ins;
#[path = "../../../statemachine/service/src/http/wire.rs"]
pub mod wire;

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use sha2::{Digest as _, Sha256};

/// The [`stand_ins::Digest`] of nodes. Tables store its results, so it must never change.
#[must_use]
pub fn digest(parts: &[&[u8]]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(parts.iter().fold(Sha256::new(), |hash, part| hash.chain_update(part)).finalize())
}

#[cfg(test)]
mod tests;
