//! Logs users in and out, and looks up their logins.
//!
//! Logins are replicated state: every node accepts a login, and a logout at one node takes effect on all nodes.

use std::time::{Duration, Instant};

use replicator_machine::{Command, LogOut, Outcome};
use replicator_types::{LoginHash, User};

use super::Requests;
use crate::error::NodeError;

impl Requests {
    /// Stores a login of `user` that expires after `lasts`. `login` is the SHA-256 of a new random secret that only the
    /// user's browser gets. If the user has too many logins, the login that expires first is evicted.
    ///
    /// # Errors
    /// As [`Self::execute`].
    pub async fn log_in(
        &self,
        login: LoginHash,
        user: User,
        lasts: Duration,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        let lasts_us = u64::try_from(lasts.as_micros()).unwrap_or(u64::MAX);
        self.change_logins(Command::LogIn { login, user, lasts_us }, deadline).await.map(drop)
    }

    /// Ends one login, or all logins of a user, on all nodes. Returns the number of ended logins.
    ///
    /// # Errors
    /// As [`Self::log_in`].
    pub async fn log_out(&self, which: LogOut, deadline: Instant) -> Result<u32, NodeError> {
        self.change_logins(Command::LogOut { which }, deadline).await
    }

    /// Executes a `LogIn` or `LogOut` command. Returns the number of logins that a `LogOut` ended, and 0 for a `LogIn`.
    async fn change_logins(&self, command: Command, deadline: Instant) -> Result<u32, NodeError> {
        match self.submit(command, deadline).await?.outcome {
            Outcome::LoggedIn => Ok(0),
            Outcome::LoggedOut { ended } => Ok(ended),
            Outcome::Refused(refusal) => Err(refusal.into()),
            other => unreachable!("a change of logins became {other:?}"),
        }
    }

    /// Returns the user of `login`, or `None` if the login has ended or never existed.
    ///
    /// Normally this is a local lookup of under a microsecond. An unknown login costs a linearizable read, because the
    /// user may have just logged in at another node.
    ///
    /// # Errors
    /// As [`Self::current`].
    pub async fn user_of_login(&self, login: &LoginHash, deadline: Instant) -> Result<Option<User>, NodeError> {
        self.current(deadline).await?;
        if let Some(known) = self.find_login(login) {
            return Ok(known);
        }
        self.latest(deadline).await?;
        Ok(self.find_login(login).flatten())
    }

    /// Looks up `login` in the applied state. Returns `None` if it is unknown, and `Some(None)` if it has ended.
    fn find_login(&self, login: &LoginHash) -> Option<Option<User>> {
        let state = self.applier.state.borrow();
        // Consult the cluster clock too, because the log's time doesn't advance without entries.
        let now_us = state.time.map_or(0, |time| time.now_us).max(self.clocks.stamp());
        state.logins.get(login).map(|found| found.user_at(now_us).cloned())
    }
}

#[cfg(test)]
#[path = "logins_tests.rs"]
mod tests;
