//! Logs users in and out, and looks up their logins.
//!
//! A login belongs to the cluster: every node accepts it, and a log-out at one node ends it at all nodes.

use std::time::{Duration, Instant};

use replicator_machine::{Command, LogOut, Outcome};
use replicator_types::{LoginHash, User};

use super::Requests;
use crate::error::NodeError;

impl Requests {
    /// Whether the cluster can store logins. It can't while a member runs an older program, or an operator holds the
    /// upgrade.
    ///
    /// # Errors
    /// As [`Self::latest`].
    pub async fn supports_logins(&self, deadline: Instant) -> Result<bool, NodeError> {
        self.has_rule(|rules| rules.stores_logins, deadline).await
    }

    /// Stores that a user has logged in. `login` is the SHA-256 of a new random secret that only the user's browser
    /// gets. If the user has too many logins, the one that would end first ends now.
    ///
    /// # Errors
    /// As [`Self::execute`], and if [`Self::supports_logins`] is false.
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

    /// Ends one login, or all logins of a user, at all nodes. Returns how many there were.
    ///
    /// # Errors
    /// As [`Self::log_in`].
    pub async fn log_out(&self, which: LogOut, deadline: Instant) -> Result<u32, NodeError> {
        self.change_logins(Command::LogOut { which }, deadline).await
    }

    /// Executes a command for logins. Returns how many logins it has ended at a user's or an operator's request.
    async fn change_logins(&self, command: Command, deadline: Instant) -> Result<u32, NodeError> {
        if !self.supports_logins(deadline).await? {
            let why = "logins can't be stored before every member runs a program that knows them; try again later";
            return Err(NodeError::NotReady(why.into()));
        }
        match self.submit(command, deadline).await?.outcome {
            Outcome::LoggedIn => Ok(0),
            Outcome::LoggedOut { ended } => Ok(ended),
            Outcome::Refused(refusal) => Err(refusal.into()),
            other => unreachable!("a change of logins became {other:?}"),
        }
    }

    /// Returns the user to whom a login belongs. None if the login has ended or never existed.
    ///
    /// Normally this reads only this replica's memory, which takes less than a microsecond. If the login is unknown
    /// here, this replica first catches up with the cluster, because the user may have logged in at another node a
    /// moment ago.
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

    /// Looks up a login in this replica's state. Returns None if it is unknown, and Some(None) if it has ended.
    fn find_login(&self, login: &LoginHash) -> Option<Option<User>> {
        let state = self.applier.state.borrow();
        // Without ticks, log time stands still.
        let now_us = state.time.map_or(0, |time| time.now_us).max(self.clocks.stamp());
        state.logins.get(login).map(|found| found.user_at(now_us).cloned())
    }
}

#[cfg(test)]
#[path = "logins_tests.rs"]
mod tests;
