//! Mentions: `@bob` and `@everyone` in the texts of a group.

use crate::{
    Chat,
    accounts::AccountId,
    message::{ConversationId, StoredMessage},
    names::NAME_BYTES_MAX,
};

/// The name that stands for all members of a group. No account can have it.
pub(crate) const EVERYONE_NAME: &str = "everyone";
/// Stands for all members in [`Extras::mentions`](crate::message::Extras::mentions). No account has this id.
pub(crate) const EVERYONE: AccountId = 0;
/// Maximum number of `@` in a text that are examined.
const MENTIONS_MAX: usize = 100;

impl Chat {
    /// Returns the members of a group that a text mentions. Empty if the conversation isn't a group.
    pub(crate) fn mentioned(&self, id: ConversationId, text: &str) -> Vec<AccountId> {
        let Some(group) = self.groups.get(&id) else { return Vec::new() };
        let member = |name: &str| {
            if name.eq_ignore_ascii_case(EVERYONE_NAME) {
                return Some(EVERYONE);
            }
            let account = self.accounts.find_typed(name)?.identity.id;
            group.members.contains(&account).then_some(account)
        };
        let mut found = Vec::new();
        for (at, _) in text.match_indices('@').take(MENTIONS_MAX) {
            // An address such as bob@example.org mentions nobody.
            let is_address = text[..at].chars().next_back().is_some_and(char::is_alphanumeric);
            let id = if is_address { None } else { beginnings(&text[at + 1..]).find_map(member) };
            found.extend(id.filter(|id| !found.contains(id)));
        }
        found
    }

    /// The names that a message mentions.
    pub(crate) fn mentioned_names(&self, message: &StoredMessage<'_>) -> Vec<String> {
        let name = |id: &AccountId| match *id {
            EVERYONE => Some(EVERYONE_NAME.to_owned()),
            id => self.accounts.get(id).map(|account| account.identity.name.to_string()),
        };
        message.extras.mentions.iter().filter_map(name).collect()
    }
}

impl StoredMessage<'_> {
    /// Whether the message mentions `account`, directly or through `@everyone`. Senders never mention themselves.
    pub(crate) fn mentions_account(&self, account: AccountId) -> bool {
        self.from != account && self.extras.mentions.iter().any(|id| [EVERYONE, account].contains(id))
    }
}

/// Returns the prefixes of `text` that could be an account name, longest first: `bob's` and `bob` for "bob's turn".
fn beginnings(text: &str) -> impl Iterator<Item = &str> {
    let text = &text[..text.floor_char_boundary(NAME_BYTES_MAX)];
    let word = text.split(char::is_whitespace).next().unwrap_or_default();
    let ends_at = move |end: usize| {
        let before = word[..end].chars().next_back();
        // Japanese and Chinese have no spaces, so a name may also end between ASCII and non-ASCII letters.
        let is_other_script = |after: char| before.is_some_and(|before| before.is_ascii() != after.is_ascii());
        word[end..].chars().next().is_none_or(|after| !after.is_alphanumeric() || is_other_script(after))
    };
    let ends = (1..=word.len()).rev().filter(move |end| word.is_char_boundary(*end) && ends_at(*end));
    ends.map(move |end| &word[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_ends_at_punctuation_and_at_another_script() {
        let found = |text: &'static str| beginnings(text).collect::<Vec<_>>();
        assert_eq!(found("bob's turn"), ["bob's", "bob"]);
        assert_eq!(found("bob\u{3055}\u{3093}"), ["bob\u{3055}\u{3093}", "bob"]);
        assert_eq!(found("bobby"), ["bobby"]);
        assert_eq!(found(" bob"), [""; 0]);
        assert_eq!(beginnings(&"\u{e9}".repeat(90)).next().map(str::len), Some(64));
    }
}
