//! Accounts of the application in tests.

use serde_json::json;

use super::{Harness, TypedCall};
use crate::{Service, User};

/// An Ed25519 public key from RFC 8032. Stands in for the key that a browser derives from a password.
const KEY: &str = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";

impl<S: Service> Harness<S> {
    /// Signs up for an account of the application, for services with `#[service(accounts = …)]`. Returns its user.
    ///
    /// # Panics
    /// If the name is taken or isn't permitted.
    pub fn sign_up(&mut self, name: &str) -> User {
        let login = User::from(&*format!("login:{name}"));
        let request = json!({ "name": name, "password": { "salt": "", "key": KEY }, "device": "" });
        let call = TypedCall {
            method: "$account",
            is_request: true,
            arguments: &[("sign_up", request.to_string())],
            returns_result: false,
        };
        self.call_typed::<()>((&login).into(), call);
        self.state().user_of(login).expect("the service has accounts")
    }
}
