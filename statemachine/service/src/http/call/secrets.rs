//! Lets a route hash and check passwords, and create tokens. The module sees only their *stand-ins*, the texts that the
//! node puts in their place to keep them out of the log.

use crate::{
    Context,
    context::json,
    http::wire::{Need, Outcome},
};

impl Context<'_> {
    /// Returns an Argon2id hash with a new salt, to store in a table. `password` must be the value of a field that
    /// `routes(passwords = […])` names, so it is only a stand-in.
    ///
    /// The node computes the hash: the call is rolled back, and then runs again with the result.
    ///
    /// # Panics
    /// If `password` is no stand-in.
    #[must_use]
    #[track_caller]
    pub fn hash_password(&self, password: &str) -> String {
        self.resolve_password(password, None).unwrap_or_else(|why| panic!("{why}")).unwrap_or_default()
    }

    /// Returns whether `password` matches a result of [`Context::hash_password`].
    ///
    /// # Panics
    /// If `password` is no stand-in, or `hash` is no hash of Argon2.
    #[must_use]
    #[track_caller]
    pub fn check_password(&self, password: &str, hash: &str) -> bool {
        self.resolve_password(password, Some(hash)).unwrap_or_else(|why| panic!("{why}")).is_some()
    }

    /// Returns the stand-in of a new secret token. Store it in a table, and put it into the response, where the node
    /// replaces it by the token. When a client sends the token, the handler gets this stand-in again.
    ///
    /// # Panics
    /// Outside of a route that writes, and at the third call.
    #[track_caller]
    pub fn new_token(&mut self) -> String {
        self.try_new_token().unwrap_or_else(|why| panic!("{why}"))
    }

    /// Returns a new hash of `password`, or `hash` if the password matches it. Ends a request that lacks the result.
    #[doc(hidden)]
    pub fn resolve_password(&self, password: &str, hash: Option<&str>) -> Result<Option<String>, String> {
        let call = self.http.as_ref().ok_or("only routes can hash and check passwords")?;
        let Some(password) = call.passwords.iter().position(|stand_in| stand_in == password) else {
            return Err("this text isn't the unchanged value of a field among the `passwords` of `routes`. \
                        If it is a password, the log has it now"
                .to_owned());
        };
        if hash.is_some_and(|hash| !hash.starts_with("$argon2")) {
            return Err("a password can be checked only against a hash of Argon2".to_owned());
        }
        let need = Need { password, hash: hash.map(str::to_owned) };
        match call.hashes.iter().find(|hashed| hashed.need == need) {
            Some(hashed) => Ok(hashed.hash.clone()),
            None if self.framework.is_some() => {
                statemachine::discard_lines(); // The node calls the handler again, which repeats them.
                statemachine::refuse(&json(&Outcome::Needs(need)))
            }
            // A query has nothing to roll back, so it runs to its end, and its response is dropped.
            None => {
                call.need.borrow_mut().get_or_insert(need);
                Ok(None)
            }
        }
    }

    #[doc(hidden)]
    pub fn try_new_token(&mut self) -> Result<String, String> {
        let call = self.http.as_mut().filter(|call| !call.tokens.is_empty());
        let call = call.ok_or("only routes for other verbs than GET and HEAD can create tokens")?;
        let token = call.tokens.get(call.taken_tokens);
        let token = token.ok_or_else(|| format!("a request can create at most {} tokens", call.tokens.len()))?;
        call.taken_tokens += 1;
        Ok(token.clone())
    }
}
