//! The chat's configuration: `key=value` lines in the cluster's genesis entry. `settings.rs` can override them later.
//!
//! Empty lines and lines that begin with `#` are skipped. An unknown key, a repeated key and a value out of range are
//! errors.

use std::ops::RangeInclusive;

use crate::{files::PART_BYTES_MAX, names::check_name};

/// The value of a limit or a retention that isn't set. Its text is empty.
pub(crate) const NO_LIMIT: u64 = u64::MAX;

/// Limit on `max_text_bytes * max_account_sessions`: one `send` pushes the text to each of the recipient's sessions.
const PUSHED_BYTES_MAX: u64 = 4 << 20;

/// Size limit of a query, and of a request without its text. Large enough for 1,000 ids of up to 10 bytes each.
pub(crate) const QUERY_BYTES_MAX: usize = 16 << 10;

const CONTACT_BYTES_MAX: usize = 256;

/// Names of all settings.
pub(crate) const KEYS: [&str; 12] = [
    "max_account_sessions",
    "max_accounts",
    "max_answer_bytes",
    "max_conversation_messages",
    "max_file_bytes",
    "max_mailbox_messages",
    "max_stored_bytes",
    "max_text_bytes",
    "operators",
    "registration",
    "retention_days",
    "web_push_contact",
];

/// Who may register without an invitation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Registration {
    /// Everybody.
    Open,
    /// Operators of the cluster, and callers with a client certificate.
    Known,
    /// Nobody.
    Invited,
}

const REGISTRATIONS: [(&str, Registration); 3] =
    [("open", Registration::Open), ("known", Registration::Known), ("invited", Registration::Invited)];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Config {
    /// Setting `max_text_bytes`: maximum size of one message's text.
    pub(crate) text_bytes_max: u64,
    /// Setting `max_mailbox_messages`: maximum number of unread messages in one mailbox.
    pub(crate) mailbox_messages_max: u64,
    /// Setting `max_conversation_messages`: maximum number of messages per conversation. The oldest are deleted.
    pub(crate) conversation_messages_max: u64,
    /// Setting `retention_days`: age at which messages and their files are deleted.
    pub(crate) retention_days: u64,
    /// Setting `max_accounts`: maximum number of accounts.
    pub(crate) accounts_max: u64,
    /// Setting `max_account_sessions`: maximum number of sessions that are logged in to one account.
    pub(crate) account_sessions_max: u64,
    /// Setting `max_stored_bytes`: maximum total size of all messages, including 128 bytes of overhead per message.
    pub(crate) stored_bytes_max: u64,
    /// Setting `max_file_bytes`: maximum total size of all files, including 1,024 bytes of overhead per file.
    pub(crate) file_bytes_max: u64,
    /// Setting `max_answer_bytes`: maximum total size of the messages in a response. The first message may exceed it.
    pub(crate) answer_bytes_max: u64,
    /// Setting `operators`: names of the accounts that can issue recovery codes for others, separated by commas.
    /// *Invariant:* these accounts exist, so nobody can become an operator by registering a name.
    pub(crate) operators: Vec<String>,
    pub(crate) registration: Registration,
    /// Setting `web_push_contact`: a `mailto:` or `https:` URL at which push services can reach this server's operator.
    /// If empty, Web Push notifications are disabled.
    pub(crate) web_push_contact: String,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            text_bytes_max: 16_384,
            mailbox_messages_max: NO_LIMIT,
            conversation_messages_max: NO_LIMIT,
            retention_days: NO_LIMIT,
            accounts_max: 1_000_000,
            account_sessions_max: 128,
            stored_bytes_max: NO_LIMIT,
            file_bytes_max: NO_LIMIT,
            answer_bytes_max: 256 << 10,
            operators: Vec::new(),
            registration: Registration::Known,
            web_push_contact: String::new(),
        }
    }
}

impl Config {
    /// Parses a configuration.
    ///
    /// # Errors
    /// Names the invalid line or setting, and the allowed values.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let text = std::str::from_utf8(bytes).map_err(|error| format!("the configuration isn't UTF-8: {error}"))?;
        let mut config = Self::default();
        let mut seen = Vec::new();
        // A lone CR ends a line too, or a comment would hide all settings after it.
        for (i, line) in text.lines().flat_map(|line| line.split('\r')).enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let error = |what: String| format!("line {} of the configuration: {what}", i + 1);
            let (key, value) = line.split_once('=').ok_or_else(|| error(format!("{line:?} isn't key=value")))?;
            let (key, value) = (key.trim_end(), value.trim_start());
            if seen.contains(&key) {
                return Err(error(format!("{key} is set twice")));
            }
            seen.push(key);
            config.set(key, value).map_err(error)?;
        }
        config.check()?;
        Ok(config)
    }

    /// Size limit of a request: the longest text or file part, plus `QUERY_BYTES_MAX`. Checked before decoding, which
    /// could run out of fuel on a larger request.
    pub(crate) fn request_bytes_max(&self) -> usize {
        PART_BYTES_MAX.max(self.text_bytes_max as usize) + QUERY_BYTES_MAX
    }

    pub(crate) fn is_operator(&self, account: &str) -> bool {
        self.operators.iter().any(|operator| operator == account)
    }

    /// Changes a setting. An empty `value` removes a setting that has no default.
    ///
    /// # Errors
    /// The key is unknown, or the value is invalid.
    pub(crate) fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        match key {
            "operators" => {
                let names = value.split(',').map(str::trim).filter(|_| !value.is_empty());
                if let Some(error) = names.clone().find_map(|name| check_name(name).err()) {
                    return Err(format!(
                        "operators is {value:?}, which should be names with commas between them: {error}"
                    ));
                }
                self.operators = names.map(str::to_owned).collect();
                return Ok(());
            }
            "registration" => {
                let known = REGISTRATIONS.into_iter().find(|(name, _)| *name == value);
                self.registration = known.ok_or(format!("registration is {value:?}; use open, known or invited"))?.1;
                return Ok(());
            }
            "web_push_contact" => {
                let is_plain = value.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"\\".contains(&byte));
                let is_address = ["mailto:", "https://"].iter().any(|start| value.starts_with(start));
                if !value.is_empty() && (!is_plain || !is_address || value.len() > CONTACT_BYTES_MAX) {
                    return Err(format!("web_push_contact is {value:?}; use mailto: or https: and your address"));
                }
                self.web_push_contact = value.to_owned();
                return Ok(());
            }
            _ => {}
        }
        let (field, range) =
            self.field(key).ok_or_else(|| format!("there is no {key:?}; use one of {}", KEYS.join(", ")))?;
        match value.parse() {
            _ if value.is_empty() && Self::default().value(key).is_empty() => *field = NO_LIMIT,
            Ok(number) if range.contains(&number) => *field = number,
            _ => return Err(format!("{key} is {value:?}; use a number from {} to {}", range.start(), range.end())),
        }
        Ok(())
    }

    /// Returns the value of a setting as text, in the form that [`Config::set`] takes.
    pub(crate) fn value(&self, key: &str) -> String {
        match key {
            "operators" => self.operators.join(","),
            "registration" => {
                let known = REGISTRATIONS.into_iter().find(|(_, registration)| *registration == self.registration);
                known.expect("each registration has a name").0.to_owned()
            }
            "web_push_contact" => self.web_push_contact.clone(),
            _ => match self.clone().field(key) {
                Some((value, _)) if *value != NO_LIMIT => value.to_string(),
                _ => String::new(),
            },
        }
    }

    fn field(&mut self, key: &str) -> Option<(&mut u64, RangeInclusive<u64>)> {
        Some(match key {
            "max_text_bytes" => (&mut self.text_bytes_max, 1..=65_536),
            "max_mailbox_messages" => (&mut self.mailbox_messages_max, 1..=100_000_000),
            "max_conversation_messages" => (&mut self.conversation_messages_max, 1..=100_000_000),
            "retention_days" => (&mut self.retention_days, 1..=36_500),
            "max_accounts" => (&mut self.accounts_max, 1..=10_000_000),
            "max_account_sessions" => (&mut self.account_sessions_max, 1..=4_096),
            "max_stored_bytes" => (&mut self.stored_bytes_max, 1 << 16..=3 << 30),
            "max_file_bytes" => (&mut self.file_bytes_max, 1 << 16..=3 << 30),
            "max_answer_bytes" => (&mut self.answer_bytes_max, 1 << 10..=4 << 20),
            _ => return None,
        })
    }

    /// Checks constraints that involve more than one setting.
    pub(crate) fn check(&self) -> Result<(), String> {
        let pushed = self.text_bytes_max * self.account_sessions_max;
        if pushed > PUSHED_BYTES_MAX {
            return Err(format!(
                "one send could push {pushed} bytes, at most {PUSHED_BYTES_MAX} are allowed; lower max_text_bytes ({}) or \
                 max_account_sessions ({})",
                self.text_bytes_max, self.account_sessions_max
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_configuration_has_the_defaults() {
        assert_eq!(Config::parse(b""), Ok(Config::default()));
        assert_eq!(Config::parse(b"\n# nothing\n\r\n"), Ok(Config::default()));
    }

    #[test]
    fn comment_ends_at_each_kind_of_line_end() {
        for end in ["\n", "\r\n", "\r"] {
            let text = format!("# our team{end}registration=invited{end}");
            assert_eq!(Config::parse(text.as_bytes()).unwrap().registration, Registration::Invited, "{end:?}");
        }
    }

    #[test]
    fn every_key_is_parsed() {
        let text = "max_text_bytes=1\nmax_mailbox_messages = 2\nmax_accounts=3\nmax_account_sessions=4\n\
                    max_stored_bytes=65536\nmax_answer_bytes=1024\nmax_conversation_messages=5\nmax_file_bytes=70000\n\
                    retention_days=6\noperators=ann, bob\nregistration=invited\nweb_push_contact=mailto:ops@example.org";
        let expected = Config {
            text_bytes_max: 1,
            mailbox_messages_max: 2,
            accounts_max: 3,
            account_sessions_max: 4,
            stored_bytes_max: 65_536,
            conversation_messages_max: 5,
            file_bytes_max: 70_000,
            retention_days: 6,
            answer_bytes_max: 1_024,
            operators: vec!["ann".to_owned(), "bob".to_owned()],
            registration: Registration::Invited,
            web_push_contact: "mailto:ops@example.org".to_owned(),
        };
        assert_eq!(Config::parse(text.as_bytes()).as_ref(), Ok(&expected));
        let values: String = KEYS.map(|key| format!("{key}={}\n", expected.value(key))).concat();
        assert_eq!(Config::parse(values.as_bytes()), Ok(expected));
        assert_eq!(Config::parse(b"operators=\nmax_file_bytes=\nretention_days="), Ok(Config::default()));
    }

    #[test]
    fn errors_name_the_line_and_the_problem() {
        for (text, expected) in [
            (&b"max_text_byte=1"[..], "line 1 of the configuration: there is no \"max_text_byte\"; use one of max_"),
            (
                b"\nmax_text_bytes=0",
                "line 2 of the configuration: max_text_bytes is \"0\"; use a number from 1 to 65536",
            ),
            (b"max_text_bytes=-1", "is \"-1\""),
            (b"max_text_bytes=", "is \"\""),
            (b"max_text_bytes", "\"max_text_bytes\" isn't key=value"),
            (b"operators=ann,", "operators is \"ann,\""),
            (b"web_push_contact=ops@example.org", "use mailto: or https:"),
            (b"max_accounts=1\nmax_accounts=1", "line 2 of the configuration: max_accounts is set twice"),
            (b"max_text_bytes=65536\nmax_account_sessions=4096", "one send could push 268435456 bytes"),
            (b"\xff", "isn't UTF-8"),
        ] {
            let error = Config::parse(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
