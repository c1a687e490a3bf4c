//! Records what a client must show and what it has shown, and compares both with the account's history.

use std::collections::{BTreeMap, BTreeSet};

use replicator_proto::chat::v1::Message;
use serde_json::Value;

#[derive(Debug, Default, PartialEq)]
struct Content {
    text: String,
    /// The reaction of each account.
    reactions: BTreeMap<String, String>,
}

impl Content {
    fn of_message(message: &Message) -> Self {
        let reactions = message.reactions.iter().map(|one| (one.from.clone(), one.reaction.clone()));
        Self { text: message.text.clone(), reactions: reactions.collect() }
    }

    fn of_json(message: &Value) -> Self {
        let reactions = message["reactions"].as_array().unwrap().iter();
        let reactions = reactions.map(|one| (string(&one["from"]), string(&one["reaction"])));
        Self { text: string(&message["text"]), reactions: reactions.collect() }
    }

    /// Parses `TEXT (edited) [REACTION FROM] [REACTION FROM]`.
    fn of_row(row: &str) -> Self {
        let reactions = row.split(" [").skip(1).filter_map(|one| one.trim_end_matches(']').split_once(' '));
        let reactions = reactions.map(|(reaction, from)| (from.to_owned(), reaction.to_owned()));
        Self { text: row.split(' ').next().unwrap_or_default().to_owned(), reactions: reactions.collect() }
    }
}

fn string(json: &Value) -> String {
    json.as_str().unwrap().to_owned()
}

/// Returns the messages on a screen, from rows such as `12:00 #7 ann to team: hi`. Skips the notices of groups.
fn parse_screen(screen: &str) -> Vec<(u64, Content)> {
    let parse = |row: &str| {
        let (id, rest) = row.get(5..)?.strip_prefix(" #")?.split_once(' ')?;
        Some((id.parse().ok()?, Content::of_row(rest.split_once(": ")?.1)))
    };
    screen.lines().filter_map(parse).collect()
}

/// All sets have message ids. Notices of groups are only checked for repetition.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The messages that the account has received.
    received: BTreeSet<u64>,
    /// The received messages that the client must show: not deleted, and in a conversation that wasn't left.
    due: BTreeSet<u64>,
    /// The messages that were printed as new.
    announced: BTreeSet<u64>,
    /// The announced messages, with the later changes that were printed.
    contents: BTreeMap<u64, Content>,
    /// The messages of which the client may have missed a change.
    excused: BTreeSet<u64>,
    /// The messages that have changed since the client last caught up.
    pending: BTreeSet<u64>,
}

impl Ledger {
    /// Returns the ledger of a client that begins with `history`.
    pub(super) fn of_history(history: &[Message]) -> Self {
        let due = history.iter().filter(|message| message.unread && message.notice.is_none());
        let due: BTreeSet<u64> = due.map(|message| message.id).collect();
        Self { received: due.clone(), due, ..Self::default() }
    }

    pub(super) fn expect(&mut self, id: u64) {
        self.received.insert(id);
        self.due.insert(id);
    }

    pub(super) fn excuse(&mut self, id: u64) {
        self.due.remove(&id);
        self.excused.insert(id);
    }

    pub(super) fn record_change(&mut self, id: u64, is_deletion: bool) {
        self.pending.insert(id);
        if is_deletion {
            self.due.remove(&id);
        }
    }

    /// A swap empties the module's journal.
    pub(super) fn record_swap(&mut self) {
        self.excused.extend(&self.pending);
    }

    /// `history` has the messages of the group, except those that were deleted, which may be among `pending`.
    pub(super) fn record_leave(&mut self, history: &[Message]) {
        history.iter().for_each(|message| self.excuse(message.id));
        self.excused.extend(self.pending.difference(&self.due));
    }

    pub(super) fn record_caught_up(&mut self) {
        self.pending.clear();
    }

    /// Forgets the messages so far, for a client that doesn't follow their changes when it is started again.
    pub(super) fn record_exit(&mut self) {
        self.due.clear();
        self.contents.clear();
    }

    pub(super) fn has_announced(&self, id: u64) -> bool {
        self.announced.contains(&id)
    }

    pub(super) fn announce(&mut self, own: &str, message: &Value) {
        let id = message["id"].as_u64().unwrap();
        assert!(self.announced.insert(id), "shown as new twice: {message}");
        if message["notice"].is_null() {
            assert!(self.received.contains(&id), "shown as new, but not received: {message}");
            // The account's own changes aren't printed, so a note to self isn't followed.
            self.contents.extend((message["from"] != own).then(|| (id, Content::of_json(message))));
        }
    }

    /// Applies a line of `listen` or of the interactive mode.
    pub(super) fn apply(&mut self, own: &str, line: &Value) {
        let id = line["id"].as_u64().or(line["message_id"].as_u64()).unwrap_or_default();
        match (line["change"].as_str(), self.contents.get_mut(&id)) {
            // The interactive mode begins with some messages that were read before.
            (Some("new"), _) if line["history"] == true && line["unread"] == false => {}
            (Some("new"), _) => self.announce(own, line),
            (Some("edited"), Some(content)) => *content = Content::of_json(line),
            (Some("reaction"), Some(content)) => drop(match line["reaction"].as_str() {
                Some(reaction) => content.reactions.insert(string(&line["from"]), reaction.to_owned()),
                None => content.reactions.remove(&string(&line["from"])),
            }),
            (Some("deleted"), _) => drop(self.contents.remove(&id)),
            _ => {}
        }
    }

    /// Checks the lines of a client that has caught up. It doesn't print the changes by its own account.
    pub(super) fn check_lines(&self, own: &str, history: &[Message]) {
        let missing: Vec<_> = self.due.difference(&self.announced).collect();
        assert!(missing.is_empty(), "{own} wasn't shown {missing:?}");
        let of_others = |content: &Content| {
            let mut reactions = content.reactions.clone();
            reactions.remove(own);
            (content.text.clone(), reactions)
        };
        for (id, shown) in self.contents.iter().filter(|(id, _)| !self.excused.contains(id)) {
            let stored = history.iter().find(|message| message.id == *id).map(Content::of_message);
            assert_eq!(Some(of_others(shown)), stored.as_ref().map(of_others), "#{id} of {own}");
        }
    }

    /// Checks that the messages that an ended client hasn't shown are unread.
    pub(super) fn check_marks(&self, own: &str, history: &[Message]) {
        let unread: BTreeSet<u64> = unread(history).collect();
        let passed: Vec<_> = self.due.difference(&self.announced).filter(|id| !unread.contains(id)).collect();
        assert!(passed.is_empty(), "{own} has marked {passed:?} without showing them");
    }

    /// Whether the lobby has all due messages, each once, in order, and up to date.
    pub(super) fn matches_lobby(&self, screen: &str, history: &[Message]) -> bool {
        let shown = parse_screen(screen);
        let stored = |id| history.iter().find(|message| message.id == id).map(Content::of_message);
        shown.is_sorted_by(|earlier, later| earlier.0 < later.0)
            && self.due.iter().all(|due| shown.iter().any(|(id, _)| id == due))
            && shown.iter().all(|(id, content)| self.excused.contains(id) || stored(*id).as_ref() == Some(content))
    }
}

/// Whether a room has the history of `conversation`. No message is excused, as a room reloads after a gap.
pub(super) fn matches_room(screen: &str, history: &[Message], conversation: u64) -> bool {
    let stored = history.iter().filter(|message| message.conversation == conversation && message.notice.is_none());
    parse_screen(screen).into_iter().eq(stored.map(|message| (message.id, Content::of_message(message))))
}

pub(super) fn unread(history: &[Message]) -> impl Iterator<Item = u64> {
    history.iter().filter(|message| message.unread).map(|message| message.id)
}
