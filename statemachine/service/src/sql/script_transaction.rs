//! Follows the statements by which an operator's script controls its transaction and its foreign keys.
//!
//! The whole script is one transaction of the framework, so SQLite doesn't run these statements. But `sqlite3` would,
//! and it discards the changes of a transaction that a script leaves open.

use super::{schema, script};

/// The transaction that `sqlite3` would have open after the statements so far.
#[derive(Default)]
pub(super) struct ScriptTransaction {
    has_begun: bool,
    /// The names of the open savepoints, in lower case. A savepoint outside of `begin` opens a transaction too.
    savepoints: Vec<String>,
}

impl ScriptTransaction {
    pub(super) fn follow(&mut self, sql: &str) {
        let words = words_if_begins_with(sql, &["begin", "commit", "end", "savepoint", "release", "rollback"]);
        let named = self.savepoints.iter().rposition(|name| Some(name) == words.last());
        match (words.first().map(String::as_str), named) {
            (Some("begin"), _) => self.has_begun = true,
            (Some("commit" | "end"), _) => *self = Self::default(),
            (Some("savepoint"), _) => self.savepoints.extend(words.last().cloned()),
            (Some("release"), Some(at)) => self.savepoints.truncate(at),
            (Some("rollback"), Some(at)) => self.savepoints.truncate(at + 1),
            _ => {}
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.has_begun || !self.savepoints.is_empty()
    }
}

/// Returns whether a statement turns foreign keys on or off. None if it is no `pragma foreign_keys` with a value.
pub(super) fn foreign_keys_setting(sql: &str) -> Option<bool> {
    let words = words_if_begins_with(sql, &["pragma"]);
    let sign = words.iter().position(|word| word == "=" || word == "(").filter(|at| words[at - 1] == "foreign_keys")?;
    let value = words[sign + 1..].iter().find(|word| *word != "+")?;
    // SQLite takes each other value for "off".
    Some(["on", "yes", "true"].contains(&&**value) || value.bytes().take_while(u8::is_ascii_digit).any(|it| it != b'0'))
}

/// Returns the tokens of a statement in lower case and without quotes, or none unless it begins with one of `verbs`.
fn words_if_begins_with(sql: &str, verbs: &[&str]) -> Vec<String> {
    let sql = if script::begins_with(sql, verbs) { sql } else { "" };
    script::tokens(sql).map(|(_, token)| schema::unquoted(token).to_ascii_lowercase()).collect()
}
