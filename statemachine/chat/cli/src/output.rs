//! Printing: tables and sentences for people, JSON for programs.

use std::{
    fmt::Display,
    io::{self, Write},
    path::Path,
};

use anstyle::Style;
use anyhow::Result;
use comfy_table::{CellAlignment, ContentArrangement};
use replicator_proto::chat::v1::{
    AccountDetails, Accounts, Change, ChangeKind, Conversation, File, GroupNotice, LoginInfo, Message, Quote, Reaction,
    Setting,
};
pub(crate) use replicator_terminal::count;
use replicator_terminal::{Format, bytes, date_time as time, escape, escape_output, print_stderr, table, table_text};
use serde_json::{Value, json};

use crate::{args::Global, conversation};

pub(crate) const BOLD: Style = Style::new().bold();
pub(crate) const DIM: Style = Style::new().dimmed();
/// Style of `@bob` in a message that mentions bob.
const MENTION: Style = anstyle::AnsiColor::Yellow.on_default().bold();

/// Prints a command's result as `json` or `text`, depending on `--output`. Fails if standard output is closed.
pub(crate) fn print(global: &Global, mut json: Value, text: impl FnOnce() -> String) -> Result<()> {
    match global.output {
        Format::Json => {
            global.votes.add_to(&mut json);
            write(&json.to_string())
        }
        Format::Table => write(&text()),
    }
}

/// Prints a line on standard output, and flushes.
pub(crate) fn write(line: &str) -> Result<()> {
    let mut out = anstream::stdout().lock();
    writeln!(out, "{}", escape_output(line))?;
    out.flush()?;
    Ok(())
}

/// Prints a note for the user on standard error, as it isn't part of the result.
pub(crate) fn note(format: Format, text: &str) {
    tell(format, json!({ "note": text }), text);
}

/// Prints `json` or `text` on standard error.
pub(crate) fn tell(format: Format, json: Value, text: &str) {
    match format {
        Format::Json => print_stderr(json),
        Format::Table => print_stderr(text),
    }
}

/// Returns the terminal's width in columns, or `None` if standard output isn't a terminal with at least 40 columns.
fn terminal_width() -> Option<u16> {
    rustix::termios::tcgetwinsize(io::stdout()).ok().map(|size| size.ws_col).filter(|&columns| columns >= 40)
}

pub(crate) fn accounts(names: &[String]) -> String {
    if names.is_empty() {
        return "no such accounts".to_owned();
    }
    names.iter().map(|name| visible(name)).collect::<Vec<_>>().join("\n")
}

/// Formats the members of a group, one on each line.
pub(crate) fn members(members: &Accounts) -> String {
    let line = |name: &String| {
        let role = if members.admins.contains(name) { " (admin)" } else { "" };
        format!("{}{role}", visible(name))
    };
    members.accounts.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Formats `messages` as JSON and as a table, followed by `unread`, the number of unread messages that aren't listed.
/// Names the group of each message that belongs to one of `conversations`.
pub(crate) fn listing(messages: &[Message], conversations: &[Conversation], unread: u64) -> (Value, String) {
    let place =
        |message: &Message| conversation::Conversation::among(conversations, message.conversation, &message.from);
    let json: Vec<Value> = messages.iter().map(|message| with_group(message_json(message), &place(message))).collect();
    let text =
        message_table(messages, |message| format!("{}{}", group_prefix(&place(message)), sender(message)), unread);
    (json!({ "messages": json, "unread": unread }), text)
}

fn message_table(messages: &[Message], sender: impl Fn(&Message) -> String, unread: u64) -> String {
    if messages.is_empty() {
        return if unread == 0 { "no messages".to_owned() } else { format!("no messages here; {unread} unread") };
    }
    let rows = messages.iter().map(|message| {
        let mark = if message.unread { "*" } else { "" };
        vec![message.id.to_string(), mark.to_owned(), time(message.time_us), sender(message), message_content(message)]
    });
    let mut table = table(&["id", "new", "time (utc)", "from", "message"]);
    table.add_rows(rows);
    if let Some(width) = terminal_width() {
        table.set_width(width).set_content_arrangement(ContentArrangement::Dynamic);
    }
    if let Some(ids) = table.column_mut(0) {
        ids.set_cell_alignment(CellAlignment::Right);
    }
    // Highlight after the layout, because the table would count ANSI escape sequences towards the column width.
    let mut mentions: Vec<String> = messages.iter().flat_map(|message| message.mentions.iter().cloned()).collect();
    mentions.sort_unstable();
    mentions.dedup();
    let mut lines: Vec<String> = table_text(&mut table).lines().map(|line| highlighted(line, &mentions)).collect();
    lines[0] = format!("{BOLD}{}{BOLD:#}", lines[0]);
    if unread > 0 {
        lines.push(format!("{unread} more unread"));
    }
    lines.join("\n")
}

/// Formats the settings of the servers as a table.
pub(crate) fn settings(settings: &[Setting]) -> String {
    let mut table = table(&["setting", "value", "used"]);
    table.add_rows(settings.iter().map(|Setting { key, value, used }| {
        let used = used.map_or_else(String::new, |used| used.to_string());
        [key.clone(), visible(value), used]
    }));
    table_text(&mut table).trim_end().to_owned()
}

/// Formats conversations as a table.
pub(crate) fn conversations(conversations: &[Conversation]) -> String {
    if conversations.is_empty() {
        return "no conversations yet; `/to NAME` begins one".to_owned();
    }
    let mut table = table(&["name", "members", "unread", "last message (utc)"]);
    for Conversation { name, is_group, members, unread, last, mentions, is_muted, .. } in conversations {
        let name = format!("{}{}", visible(name), if *is_muted { " (muted)" } else { "" });
        let members = if *is_group { members.to_string() } else { String::new() };
        let unread = if *mentions > 0 { format!("{unread}, {mentions} for you") } else { unread.to_string() };
        let last = last.as_ref().map(|last| format!("{} {}", time(last.time_us), sender(last))).unwrap_or_default();
        table.add_row([name, members, unread, last]);
    }
    table_text(&mut table)
}

/// Says how many messages were marked as read.
pub(crate) fn marked(messages: u64) -> String {
    format!("marked {} as read", count(messages as usize, "message"))
}

/// Says whether a conversation is muted.
pub(crate) fn muted(conversation: &Conversation) -> String {
    let name = visible(&conversation.name);
    match conversation.is_muted {
        true => format!("{name} is muted"),
        false => format!("{name} isn't muted"),
    }
}

/// Formats the logins of an account as a table, with a hint if the account has no recovery code.
pub(crate) fn logins(details: &AccountDetails) -> String {
    let mut table = table(&["id", "device", "since (utc)", "last login (utc)", "sessions"]);
    for LoginInfo { id, device, since_us, last_login_us, sessions, is_this } in &details.logins {
        let device = some(device).map_or_else(|| "by password".to_owned(), visible);
        let device = if *is_this { format!("{device} (this one)") } else { device };
        let when = |time_us: i64| if time_us == 0 { "-".to_owned() } else { time(time_us) };
        table.add_row([id.to_string(), device, when(*since_us), when(*last_login_us), sessions.to_string()]);
    }
    let hint = match details.has_recovery_key {
        true => "",
        false => {
            "There is no recovery code: whoever forgets the password is locked out. `chat recovery-code` makes one."
        }
    };
    table_text(&mut table) + hint
}

pub(crate) fn conversation_json(conversation: &Conversation) -> Value {
    json!({
        "id": conversation.id,
        "name": conversation.name,
        "is_group": conversation.is_group,
        "members": conversation.members,
        "unread": conversation.unread,
        "mentions": conversation.mentions,
        "is_muted": conversation.is_muted,
        "last": conversation.last.as_ref().map(message_json),
    })
}

/// Formats a message, with its time, id and sender.
pub(crate) fn line(message: &Message) -> String {
    let (time, sender) = (time(message.time_us), sender(message));
    format!("{DIM}{time} #{}{DIM:#} {BOLD}{sender}{BOLD:#}{}", message.id, after_sender(message, ""))
}

/// Formats the part of a message line after the sender's name: `place`, such as " to team" or empty, and then the
/// content with highlighted mentions.
pub(crate) fn after_sender(message: &Message, place: &str) -> String {
    // A group notice reads as a sentence, "ann added bob", so it gets no colon.
    let colon = if message.notice.is_some() { "" } else { ":" };
    format!("{place}{colon} {}", highlighted(&message_content(message), &message.mentions))
}

/// Highlights each `@name` in `text` for the names in `names`, ignoring case.
fn highlighted(text: &str, names: &[String]) -> String {
    if names.is_empty() {
        return text.to_owned();
    }
    let (mut shown, mut rest) = (String::with_capacity(text.len()), text);
    while let Some(at) = rest.find('@') {
        let after = &rest[at + 1..];
        let end_of = |name: &String| {
            let end = after.char_indices().nth(name.chars().count()).map_or(after.len(), |(end, _)| end);
            (after[..end].to_lowercase() == name.to_lowercase()).then_some(end)
        };
        let end = at + 1 + names.iter().filter_map(end_of).max().unwrap_or(0);
        shown.push_str(&rest[..at]);
        match &rest[at..end] {
            "@" => shown.push('@'),
            mention => shown.push_str(&format!("{MENTION}{mention}{MENTION:#}")),
        }
        rest = &rest[end..];
    }
    shown + rest
}

/// Formats a message's content: the quoted message that it replies to, its file, its text, an edit marker and its
/// reactions.
pub(crate) fn message_content(message: &Message) -> String {
    let quote = message.reply_to.as_ref().map(|quote| {
        let text = quote.text.lines().next().unwrap_or_default();
        match &quote.from[..] {
            "" => "(answers a deleted message) ".to_owned(),
            from => format!("(answers {}: \"{}\") ", visible(from), visible(text)),
        }
    });
    let file = message.file.as_ref().map(|file| {
        let end = if message.text.is_empty() { "" } else { " " };
        format!("{}{end}", self::file(file))
    });
    let edited = if message.edited_us == 0 { "" } else { " (edited)" };
    let reaction = |one: &Reaction| format!(" [{} {}]", visible(&one.reaction), visible(&one.from));
    let reactions: String = message.reactions.iter().map(reaction).collect();
    let (quote, file) = (quote.unwrap_or_default(), file.unwrap_or_default());
    format!("{quote}{file}{}{edited}{reactions}", lines_of(&message.text))
}

/// Formats a file's name, type and size.
pub(crate) fn file(file: &File) -> String {
    let media_type = some(&file.media_type).map(|media_type| format!("{}, ", visible(media_type)));
    format!("[file {}, {}{}]", visible(&file.name), media_type.unwrap_or_default(), bytes(file.bytes))
}

pub(crate) fn file_json(file: &File) -> Value {
    json!({ "name": file.name, "media_type": some(&file.media_type), "bytes": file.bytes })
}

/// Says where a message's file was saved.
pub(crate) fn saved(message_id: u64, path: &Path) -> String {
    format!("saved the file of {message_id} as {}", visible(&path.to_string_lossy()))
}

pub(crate) fn saved_json(message_id: u64, path: &Path) -> Value {
    json!({ "message_id": message_id, "path": path.to_string_lossy() })
}

/// Returns the text, or None if it is empty.
pub(crate) fn some(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

/// Describes a new or removed reaction to `message`.
pub(crate) fn reacted(message: impl Display, reaction: &str) -> String {
    match some(reaction) {
        Some(reaction) => format!("reacted to {message}: {}", visible(reaction)),
        None => format!("took back the reaction to {message}"),
    }
}

/// Describes a change for the account `own`: its event type, its JSON and its line. Returns `None` unless somebody else
/// has sent or changed a message, or the message is a note to self.
pub(crate) fn change(
    change: &Change,
    place: &conversation::Conversation,
    own: &str,
) -> Option<(&'static str, Value, String)> {
    let Change { message_id, account, reaction, .. } = change;
    let (event, kind, json, text) = match (change.kind(), &change.message) {
        (ChangeKind::New, Some(message)) if account != own || (!place.is_group && place.name == own) => {
            ("message", "new", message_json(message), line(message))
        }
        _ if account == own => return None,
        (ChangeKind::Edited, Some(message)) => {
            ("edited", "edited", message_json(message), format!("{DIM}edited:{DIM:#} {}", line(message)))
        }
        (ChangeKind::Reacted, _) => {
            let json = json!({ "message_id": message_id, "from": account, "reaction": some(reaction) });
            let done = reacted(format_args!("#{message_id}"), reaction);
            ("reaction", "reaction", json, format!("{BOLD}{}{BOLD:#} {done}", visible(account)))
        }
        (ChangeKind::Deleted, _) => (
            "unsent",
            "deleted",
            json!({ "message_id": message_id }),
            format!("#{message_id} was deleted by its sender"),
        ),
        _ => return None,
    };
    let mut json = with_group(json, place);
    json["change"] = kind.into();
    json["conversation"] = json!({ "id": place.id, "name": place.name, "is_group": place.is_group });
    Some((event, json, format!("{}{text}", group_prefix(place))))
}

/// Adds the field `group` to `json`, if `place` is a group.
fn with_group(mut json: Value, place: &conversation::Conversation) -> Value {
    if place.is_group {
        json["group"] = json!({ "id": place.id, "name": place.name });
    }
    json
}

fn group_prefix(place: &conversation::Conversation) -> String {
    if place.is_group { format!("[{}] ", visible(&place.name)) } else { String::new() }
}

fn sender(message: &Message) -> String {
    let deleted = if message.from_deleted { " (deleted)" } else { "" };
    format!("{}{deleted}", visible(&message.from))
}

pub(crate) fn message_json(message: &Message) -> serde_json::Value {
    let reaction = |reaction: &Reaction| json!({ "from": reaction.from, "reaction": reaction.reaction });
    // A deleted message has no sender and no text.
    let quote =
        |quote: &Quote| json!({ "message_id": quote.message_id, "from": some(&quote.from), "text": quote.text });
    let notice = |notice: &GroupNotice| {
        let change = notice.change().as_str_name().trim_start_matches("GROUP_CHANGE_").to_lowercase();
        json!({ "change": change, "accounts": notice.accounts, "name": some(&notice.name) })
    };
    json!({
        "id": message.id,
        "from": message.from,
        "from_deleted": message.from_deleted,
        "text": message.text,
        "time": time(message.time_us).replace(' ', "T") + "Z",
        "time_us": message.time_us,
        "unread": message.unread,
        "reaction": some(&message.reaction),
        "edited_us": Some(message.edited_us).filter(|&time_us| time_us != 0),
        "file": message.file.as_ref().map(file_json),
        "reactions": message.reactions.iter().map(reaction).collect::<Vec<_>>(),
        "reply_to": message.reply_to.as_ref().map(quote),
        "mentions": message.mentions,
        "notice": message.notice.as_ref().map(notice),
    })
}

/// Number of spaces before each line of a message except the first, so that no line looks like a separate message.
pub(crate) const INDENT: usize = 4;

/// Formats the text of a message: indents all lines except the first, and escapes characters that could control the
/// terminal.
pub(crate) fn lines_of(text: &str) -> String {
    let lines = text.split('\n').map(|line| visible(line.strip_suffix('\r').unwrap_or(line)));
    lines.collect::<Vec<_>>().join(&format!("\n{:INDENT$}", ""))
}

/// [Escapes](escape) untrusted text for the terminal, and expands tabs, whose width would break the layout.
pub(crate) fn visible(text: &str) -> String {
    escape(text).replace('\t', "    ")
}

#[cfg(test)]
mod tests {
    use replicator_proto::chat::v1::GroupChange;

    use super::*;

    fn message(id: u64, text: &str) -> Message {
        let time_us = 1_795_366_085_123_456;
        let unread = id > 9;
        Message {
            id,
            from: "bob".into(),
            from_deleted: id == 7,
            text: text.into(),
            time_us,
            unread,
            ..Message::default()
        }
    }

    #[test]
    fn mailbox_is_printed_as_a_table() {
        let shown =
            anstream::adapter::strip_str(&listing(&[message(7, "hi"), message(10, "there")], &[], 3).1).to_string();
        let when = time(1_795_366_085_123_456);
        let expected = format!(
            "ID  NEW  TIME (UTC)           FROM           MESSAGE\n 7       {when}  bob (deleted)  hi\n10  *    {when}  bob            there\n3 more unread"
        );
        assert_eq!(shown, expected);
        assert_eq!(listing(&[], &[], 0).1, "no messages");
    }

    #[test]
    fn message_cannot_control_the_terminal() {
        assert_eq!(visible("a\x1b[31mb\r\n\u{202e}cé"), "a\\u001b[31mb\\r\\n\\u202ecé");
        assert_eq!(visible("a\u{2028}b"), "a\\u2028b");
        let line = anstream::adapter::strip_str(&line(&message(8, "x\r2026 #9 eve: y"))).to_string();
        assert!(line.ends_with("#8 bob: x\\r2026 #9 eve: y"), "{line}");
    }

    #[test]
    fn text_is_shown_as_typed() {
        let line = |text: &str| anstream::adapter::strip_str(&line(&message(8, text))).to_string();
        assert!(line("if ready:\r\n\tgo()").ends_with("#8 bob: if ready:\n        go()"));
        assert!(
            line("\u{5e9}\u{5dc} (Bob)\u{200f}!").ends_with("bob: \u{5e9}\u{5dc} (Bob)\u{200f}!"),
            "a mark of Hebrew"
        );
    }

    #[test]
    fn edits_and_reactions_cannot_control_the_terminal() {
        let reactions = vec![Reaction { from: "ann".into(), reaction: "\u{1f44d}\x1b".into() }];
        let message = Message { edited_us: 1, reactions, ..message(8, "hi") };
        let describe = |described: &Change| {
            let (_, json, text) = change(described, &conversation::Conversation::with("ann"), "own").unwrap();
            (json, anstream::adapter::strip_str(&text).to_string())
        };
        let (_, shown) = describe(&crate::feed::change(ChangeKind::Edited, message.clone()));
        assert!(
            shown.starts_with("edited: ") && shown.ends_with("#8 bob: hi (edited) [\u{1f44d}\\u001b ann]"),
            "{shown}"
        );
        let mut notice = Change { message_id: 8, account: "a\nb".into(), reaction: "\r".into(), ..Default::default() };
        notice.set_kind(ChangeKind::Reacted);
        assert_eq!(describe(&notice).1, "a\\nb reacted to #8: \\r");
        notice.reaction.clear();
        assert_eq!(describe(&notice).1, "a\\nb took back the reaction to #8");
        assert_eq!(describe(&notice).0["reaction"], Value::Null);
        assert_eq!(message_json(&message)["edited_us"], 1);
    }

    #[test]
    fn file_is_shown_with_its_type_and_size() {
        let (name, media_type) = ("cat\x1b.png".into(), "image/png".into());
        let file = File { name, media_type, bytes: 1_536 };
        let message = Message { file: Some(file), ..message(8, "") };
        assert_eq!(message_content(&message), "[file cat\\u001b.png, image/png, 1.5 KiB]");
        assert_eq!(
            message_content(&Message { text: "meow".into(), ..message.clone() }),
            format!("{} meow", message_content(&message))
        );
        let json = &message_json(&message)["file"];
        let expected = json!({ "name": "cat\x1b.png", "media_type": "image/png", "bytes": 1_536 });
        assert_eq!(*json, expected);
    }

    #[test]
    fn conversations_say_whether_they_are_muted_and_mention_the_user() {
        let team =
            Conversation { name: "team".into(), unread: 3, mentions: 1, is_muted: true, ..Conversation::default() };
        let shown = anstream::adapter::strip_str(&conversations(&[team])).to_string();
        assert!(shown.contains("team (muted)") && shown.contains("3, 1 for you"), "{shown}");
    }

    #[test]
    fn mentions_are_highlighted() {
        let names = ["bob", "bobby"].map(str::to_owned);
        let shown = highlighted("@Bob, ask @bobby or @eve: bob@example.org", &names);
        assert_eq!(shown, format!("{MENTION}@Bob{MENTION:#}, ask {MENTION}@bobby{MENTION:#} or @eve: bob@example.org"));
        assert_eq!(highlighted("ends with @", &names), "ends with @");
    }

    #[test]
    fn change_of_a_group_reads_as_a_sentence() {
        let notice =
            GroupNotice { change: GroupChange::Added.into(), accounts: vec!["eve".into()], name: String::new() };
        let message = Message { notice: Some(notice), ..message(8, "added eve") };
        let shown = anstream::adapter::strip_str(&line(&message)).to_string();
        assert!(shown.ends_with("#8 bob added eve"), "{shown}");
        assert_eq!(message_json(&message)["notice"], json!({ "change": "added", "accounts": ["eve"], "name": null }));
    }

    #[test]
    fn message_is_printed_as_json() {
        let reactions = vec![Reaction { from: "ann".into(), reaction: "ok".into() }];
        let reply_to = Some(Quote { message_id: 3, from: "ann".into(), text: "ho".into() });
        let json = message_json(&Message { reactions, reply_to, ..message(7, "\"hi\"\n") });
        assert_eq!(json["reactions"], json!([{ "from": "ann", "reaction": "ok" }]));
        assert_eq!(json["reply_to"], json!({ "message_id": 3, "from": "ann", "text": "ho" }));
        assert_eq!(json["text"], "\"hi\"\n");
        assert_eq!(json["id"], 7);
        assert!(json["time"].as_str().unwrap().ends_with('Z'));
        assert!(!json.to_string().contains('\n'), "JSON lines stay lines");
    }

    #[test]
    fn accounts_are_lines() {
        assert_eq!(accounts(&["alice".into(), "bob".into()]), "alice\nbob");
        assert_eq!(accounts(&[]), "no such accounts");
    }
}
