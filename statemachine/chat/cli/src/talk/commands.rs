//! Parses the lines that the user types in the interactive mode.

use std::{collections::BTreeSet, path::PathBuf};

use replicator_proto::chat::v1::{self as chat, chat_query::Action as Query, chat_request::Action};
use replicator_terminal::is_unsafe;

use crate::{account::PAGE, files::with_home, output::visible};

/// Default number of messages that `/messages` and the start of the interactive mode show.
pub(super) const HISTORY: u32 = 10;

pub(super) const HELP: &str = "\
TEXT               send it to the conversation that you are in
@NAME TEXT         send it to somebody else
/to [NAME]         open the conversation with NAME, or a group, or the lobby
/chats             list your conversations, with what is unread
/reply ID TEXT     answer a message
/react ID [EMOJI]  react to a message; without EMOJI, take that back
/edit ID TEXT      change a message that you sent
/file PATH [TEXT]  send a picture or a small file; write \"PATH\" if it has blanks
/save ID [PATH]    save the file of a message: in the current folder, or as PATH
/unsend ID         delete a message that you sent, for everybody
/search TEXT       find messages in this conversation
/read [N]          show the oldest unread messages, and mark them read
/mark-read         mark all messages as read, without showing them
/messages [N]      show the last messages again
/delete ID…        delete messages from your mailbox
/group NAME WHO…   make a group; write \"NAME\" if it has blanks
/invite WHO…       add people to this group
/remove WHO        remove somebody from this group, as one of its admins
/promote WHO, /demote WHO   make a member of this group an admin, or end that
/members, /rename NAME, /leave   are about this group, too
/mute, /unmute     tell me only of messages here that mention me, or of all
/list [PATTERN]    list accounts: * stands for any characters, ? for one
/who               who you are, and who of those you talked with is here
/say TEXT          send a text that begins with / or @, such as @bob in a group
/typing            tell this conversation that you write
/login             log in again, after your login has ended
/quit              end; so does Ctrl-D. Ctrl-C clears the text

Alt-Enter begins another line. Alt-↑ and Alt-↓ go to other conversations,
Alt-A to one with unread messages, PgUp and PgDn through the messages.";

/// All commands, for completion with the tab key. Those with a space at the end take arguments.
pub(super) const COMMANDS: [&str; 30] = [
    "/chats",
    "/delete ",
    "/demote ",
    "/edit ",
    "/file ",
    "/group ",
    "/help",
    "/invite ",
    "/leave",
    "/list ",
    "/login",
    "/mark-read",
    "/members",
    "/messages ",
    "/mute",
    "/promote ",
    "/quit",
    "/react ",
    "/read ",
    "/remove ",
    "/rename ",
    "/reply ",
    "/save ",
    "/say ",
    "/search ",
    "/to ",
    "/typing",
    "/unmute",
    "/unsend ",
    "/who",
];

/// The meaning of a typed line.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum LineCommand {
    Nothing,
    /// A message to the current conversation.
    Text(String),
    /// A message to the account of this name.
    TextTo(String, String),
    /// A reply to the message with this id.
    Reply(u64, String),
    /// Replaces the text of the message with this id.
    Edit(u64, String),
    Unsend(u64),
    /// Sends a file with a text to the current conversation.
    File(PathBuf, String),
    /// Saves the file of a message at this path, or in the current folder.
    Save(u64, Option<PathBuf>),
    /// Opens a conversation by name, or with `None` the lobby, which shows all conversations.
    Open(Option<String>),
    Chats,
    /// Searches the current conversation.
    Search(String),
    /// Shows this many of the last messages, of the current conversation or of the mailbox.
    Messages(u32),
    /// Makes a group of this name with these members.
    Group(String, Vec<String>),
    Invite(Vec<String>),
    /// Removes the account of this name from the group.
    Remove(String),
    /// Appoints (true) or dismisses (false) the named account as an admin of the current group.
    SetAdmin(String, bool),
    Rename(String),
    Members,
    Leave,
    /// Mutes the current conversation, or unmutes it.
    Mute(bool),
    Read(u32),
    MarkRead,
    Execute(Action),
    Query(Query),
    Who,
    Typing,
    LogIn,
    Help,
    Quit,
}

/// Parses a line: a command, or a message.
///
/// # Errors
/// A message for the user that shows the correct syntax.
pub(super) fn parse(line: &str) -> Result<LineCommand, String> {
    if line.trim().is_empty() {
        return Ok(LineCommand::Nothing);
    }
    if let Some(message) = line.strip_prefix('@') {
        let (to, text) = message.split_once(char::is_whitespace).unwrap_or((message, ""));
        if to.is_empty() || text.trim().is_empty() {
            return Err("to whom, and what? Write @NAME TEXT".to_owned());
        }
        return Ok(LineCommand::TextTo(to.to_owned(), text.to_owned()));
    }
    let Some(command) = line.strip_prefix('/') else { return Ok(LineCommand::Text(line.to_owned())) };
    let (command, argument) = command.split_once(char::is_whitespace).unwrap_or((command, ""));
    let trimmed = argument.trim();
    let parsed = match (command, trimmed) {
        ("say", "") => return Err("what? Write /say TEXT".to_owned()),
        ("say", _) => LineCommand::Text(argument.to_owned()),
        ("to", "") => LineCommand::Open(None),
        ("to", name) => LineCommand::Open(Some(unquoted(name).trim_start_matches('@').to_owned())),
        ("chats", "") => LineCommand::Chats,
        ("search", text) if !text.is_empty() => LineCommand::Search(text.to_owned()),
        ("read", count) => LineCommand::Read(number(count)?),
        ("mark-read", "") => LineCommand::MarkRead,
        ("messages", count) => LineCommand::Messages(number(count)?),
        ("list", pattern) => LineCommand::Query(Query::ListAccounts(chat::ListAccounts {
            pattern: pattern.to_owned(),
            ..Default::default()
        })),
        ("delete", ids) => {
            LineCommand::Execute(Action::DeleteMessages(chat::DeleteMessages { message_ids: numbers(ids)? }))
        }
        ("group", what) => match group(what) {
            Some((name, members)) => LineCommand::Group(name, members),
            None => return Err("which name, and who? Write /group NAME WHO…".to_owned()),
        },
        ("invite", names) if !names.is_empty() => LineCommand::Invite(accounts(names)),
        ("rename", name) if !name.is_empty() => LineCommand::Rename(unquoted(name).to_owned()),
        ("remove", name) if !name.is_empty() => LineCommand::Remove(name.trim_start_matches('@').to_owned()),
        ("promote" | "demote", name) if !name.is_empty() => {
            LineCommand::SetAdmin(name.trim_start_matches('@').to_owned(), command == "promote")
        }
        ("members", "") => LineCommand::Members,
        ("leave", "") => LineCommand::Leave,
        ("react" | "edit" | "reply" | "save" | "unsend", _) => of_message(command, argument)?,
        ("file", _) => match path(trimmed) {
            Some((path, text)) => LineCommand::File(path, text.to_owned()),
            None => return Err("which file? Write /file PATH TEXT, or /file \"PATH\" TEXT if it has blanks".to_owned()),
        },
        ("mute", "") => LineCommand::Mute(true),
        ("unmute", "") => LineCommand::Mute(false),
        ("who", "") => LineCommand::Who,
        ("typing", "") => LineCommand::Typing,
        ("login", "") => LineCommand::LogIn,
        ("help", _) => LineCommand::Help,
        ("quit" | "exit", "") => LineCommand::Quit,
        ("search" | "invite" | "remove" | "promote" | "demote" | "rename", _) => {
            return Err(format!("what? {}", usage_of(command)));
        }
        (command, _) if COMMANDS.iter().any(|known| known.trim() == format!("/{command}")) => {
            return Err(format!("write /{command} alone"));
        }
        _ => {
            return Err(format!(
                "there is no /{}; /help lists what there is, /say sends a text as it is",
                visible(command)
            ));
        }
    };
    Ok(parsed)
}

/// Parses the commands whose first argument is the number of a message, such as `/edit 17 TEXT`.
fn of_message(command: &str, argument: &str) -> Result<LineCommand, String> {
    let argument = argument.trim();
    let (id, text) = argument.split_once(char::is_whitespace).unwrap_or((argument, ""));
    let (id, text) = (message_id(id), text.trim_start());
    Ok(match (command, id) {
        ("react", Some(message_id)) if !text.contains(char::is_whitespace) => {
            LineCommand::Execute(Action::React(chat::React { message_id, reaction: text.to_owned() }))
        }
        ("edit", Some(id)) if !text.is_empty() => LineCommand::Edit(id, text.to_owned()),
        ("reply", Some(id)) if !text.is_empty() => LineCommand::Reply(id, text.to_owned()),
        ("unsend", Some(id)) if text.is_empty() => LineCommand::Unsend(id),
        ("save", Some(id)) if text.is_empty() => LineCommand::Save(id, None),
        ("save", Some(id)) => match path(text) {
            Some((path, "")) => LineCommand::Save(id, Some(path)),
            _ => return Err("as which file? Write /save 17 PATH, or /save 17 \"PATH\" if it has blanks".to_owned()),
        },
        _ => return Err(format!("which message? {}", usage_of(command))),
    })
}

fn usage_of(command: &str) -> &'static str {
    match command {
        "react" => "Write /react 17 👍",
        "edit" => "Write /edit 17 TEXT",
        "reply" => "Write /reply 17 TEXT",
        "save" => "Write /save 17",
        "unsend" => "Write /unsend 17",
        "search" => "Write /search TEXT",
        "invite" => "Write /invite NAME…",
        "remove" => "Write /remove NAME",
        "promote" => "Write /promote NAME",
        "demote" => "Write /demote NAME",
        _ => "Write /rename NAME",
    }
}

/// Parses a message id, such as `17` or `#17`.
fn message_id(text: &str) -> Option<u64> {
    text.strip_prefix('#').unwrap_or(text).parse().ok()
}

fn unquoted(text: &str) -> &str {
    text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text).trim()
}

/// Splits `text` into a leading path and the rest. Spaces in the path must be quoted or backslash-escaped, as in a
/// shell.
fn path(text: &str) -> Option<(PathBuf, &str)> {
    let (mut path, mut quote, mut rest) = (String::new(), None, text.chars());
    while let Some(c) = rest.next() {
        match (c, quote) {
            (c, Some(open)) if c == open => quote = None,
            ('"' | '\'', None) => quote = Some(c),
            ('\\', None | Some('"')) => path.extend(rest.next()),
            (c, None) if c.is_whitespace() => break,
            (c, _) => path.push(c),
        }
    }
    (quote.is_none() && !path.is_empty()).then(|| (with_home(&path), rest.as_str().trim_start()))
}

fn accounts(names: &str) -> Vec<String> {
    let names = names.split(|c: char| c.is_whitespace() || c == ',').map(|name| name.trim_start_matches('@'));
    names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// Splits a group's name, perhaps in quotes, from its members.
fn group(text: &str) -> Option<(String, Vec<String>)> {
    let (name, members) = match text.strip_prefix('"') {
        Some(quoted) => quoted.split_once('"')?,
        None => text.split_once(char::is_whitespace).unwrap_or((text, "")),
    };
    let name = name.trim().to_owned();
    Some((name, accounts(members))).filter(|(name, _)| !name.is_empty())
}

fn number(text: &str) -> Result<u32, String> {
    match text.parse() {
        _ if text.is_empty() => Ok(HISTORY),
        Ok(count @ 1..=PAGE) => Ok(count),
        _ => Err(format!("how many? Write a number from 1 to {PAGE}")),
    }
}

fn numbers(text: &str) -> Result<Vec<u64>, String> {
    match text.split_whitespace().map(message_id).collect::<Option<Vec<_>>>() {
        Some(ids) if (1..=PAGE as usize).contains(&ids.len()) => Ok(ids),
        _ => Err("which? Write the numbers of messages: /delete 17 18".to_owned()),
    }
}

/// Tab completion for `line`, the text before the cursor. Returns the byte offset of the word to complete, and the
/// candidates.
pub(super) fn complete(line: &str, names: &BTreeSet<String>) -> (usize, Vec<String>) {
    let named = |prefix: &str, end: &str| {
        let found = names.iter().filter(|name| name.starts_with(prefix)).map(|name| format!("{name}{end}"));
        (line.len() - prefix.len(), found.collect())
    };
    let last_word = |text: &'_ str| text.rfind(' ').map_or(0, |at| at + 1);
    let saved_as = || line.strip_prefix("/save ")?.split_once(' ').map(|(_, path)| path);
    if let Some(path) = line.strip_prefix("/file ").or_else(saved_as) {
        (line.len() - path.len(), paths(path))
    } else if let Some(name) = line.strip_prefix("/to ") {
        named(name, "")
    } else if ["/invite ", "/remove ", "/promote ", "/demote ", "/group "]
        .iter()
        .any(|command| line.starts_with(command))
    {
        named(&line[last_word(line)..], " ")
    } else if let Some(name) = line[last_word(line)..].strip_prefix('@') {
        named(name, " ")
    } else if line.starts_with('/') {
        (0, COMMANDS.iter().filter(|command| command.starts_with(line)).map(|&command| command.to_owned()).collect())
    } else {
        (line.len(), Vec::new())
    }
}

/// Lists the paths that start with `typed`, with spaces and quotes backslash-escaped.
fn paths(typed: &str) -> Vec<String> {
    let (folder, name) = typed.split_at(typed.rfind('/').map_or(0, |slash| slash + 1));
    let Some((searched, "")) = path(if folder.is_empty() { "." } else { folder }) else { return Vec::new() };
    let mut found = Vec::new();
    for entry in searched.read_dir().into_iter().flatten().flatten() {
        let Some(entry_name) = entry.file_name().into_string().ok().filter(|name| !name.contains(is_unsafe)) else {
            continue;
        };
        let end = if entry.path().is_dir() { "/" } else { " " };
        let mut escaped = String::new();
        for c in entry_name.chars() {
            escaped.extend((c.is_whitespace() || "\\\"'".contains(c)).then_some('\\'));
            escaped.push(c);
        }
        // As in a shell, hidden files are listed only if the typed name begins with a dot.
        if escaped.starts_with(name) && escaped.starts_with('.') == name.starts_with('.') {
            found.push(format!("{folder}{escaped}{end}"));
        }
    }
    found.sort_unstable();
    found
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn lines_are_parsed() {
        let text = |text: &str| text.to_owned();
        let list = |pattern: &str| {
            Query::ListAccounts(chat::ListAccounts { pattern: pattern.to_owned(), ..Default::default() })
        };
        let react =
            |message_id, reaction: &str| Action::React(chat::React { message_id, reaction: reaction.to_owned() });
        for (line, expected) in [
            ("", LineCommand::Nothing),
            ("  ", LineCommand::Nothing),
            ("hello, you", LineCommand::Text(text("hello, you"))),
            ("if x:\n    y()", LineCommand::Text(text("if x:\n    y()"))),
            ("/say /quit", LineCommand::Text(text("/quit"))),
            ("@bob hi there", LineCommand::TextTo(text("bob"), text("hi there"))),
            ("/to bob", LineCommand::Open(Some(text("bob")))),
            ("/to @bob ", LineCommand::Open(Some(text("bob")))),
            ("/to our team", LineCommand::Open(Some(text("our team")))),
            ("/to", LineCommand::Open(None)),
            ("/read", LineCommand::Read(10)),
            ("/read 1000", LineCommand::Read(1_000)),
            ("/mark-read", LineCommand::MarkRead),
            ("/messages 3", LineCommand::Messages(3)),
            ("/list", LineCommand::Query(list(""))),
            ("/list b*", LineCommand::Query(list("b*"))),
            (
                "/delete 1 #2",
                LineCommand::Execute(Action::DeleteMessages(chat::DeleteMessages { message_ids: vec![1, 2] })),
            ),
            ("/react 17 👍", LineCommand::Execute(react(17, "👍"))),
            ("/react #17", LineCommand::Execute(react(17, ""))),
            ("/edit 17 hello  you", LineCommand::Edit(17, text("hello  you"))),
            ("/reply #17 yes\nno", LineCommand::Reply(17, text("yes\nno"))),
            ("/unsend #17", LineCommand::Unsend(17)),
            ("/file cat.png", LineCommand::File("cat.png".into(), text(""))),
            ("/file 'my cat.png'  what a\ncat", LineCommand::File("my cat.png".into(), text("what a\ncat"))),
            ("/file my\\ cat\\'s.png hi", LineCommand::File("my cat's.png".into(), text("hi"))),
            ("/file \"it's\" hi", LineCommand::File("it's".into(), text("hi"))),
            ("/save #17", LineCommand::Save(17, None)),
            ("/save 17 \"my cat.png\" ", LineCommand::Save(17, Some("my cat.png".into()))),
            ("/group team bob, @eve", LineCommand::Group(text("team"), vec![text("bob"), text("eve")])),
            ("/group \"our team\" bob", LineCommand::Group(text("our team"), vec![text("bob")])),
            ("/invite eve", LineCommand::Invite(vec![text("eve")])),
            ("/remove @eve", LineCommand::Remove(text("eve"))),
            ("/promote eve", LineCommand::SetAdmin(text("eve"), true)),
            ("/unmute", LineCommand::Mute(false)),
            ("/search lunch", LineCommand::Search(text("lunch"))),
            ("/who", LineCommand::Who),
            ("/help me", LineCommand::Help),
            ("/quit", LineCommand::Quit),
        ] {
            assert_eq!(parse(line), Ok(expected), "{line:?}");
        }
    }

    #[test]
    fn errors_show_the_right_syntax() {
        for (line, expected) in [
            ("@bob", "@NAME TEXT"),
            ("@ hi", "@NAME TEXT"),
            ("/say ", "/say TEXT"),
            ("/read 0", "from 1 to 1000"),
            ("/messages x", "from 1 to 1000"),
            ("/delete", "/delete 17 18"),
            ("/delete x", "/delete 17 18"),
            ("/react", "/react 17"),
            ("/react x y", "/react 17"),
            ("/react 17 two words", "/react 17"),
            ("/edit 17", "/edit 17 TEXT"),
            ("/edit x y", "/edit 17 TEXT"),
            ("/reply 17", "/reply 17 TEXT"),
            ("/unsend", "/unsend 17"),
            ("/file", "/file PATH"),
            ("/file \"cat.png", "/file \"PATH\""),
            ("/save", "/save 17"),
            ("/save cat.png", "/save 17"),
            ("/save 17 my cat.png", "/save 17 \"PATH\""),
            ("/group", "/group NAME"),
            ("/invite", "/invite NAME"),
            ("/remove", "/remove NAME"),
            ("/demote", "/demote NAME"),
            ("/search", "/search TEXT"),
            ("/mark-read bob", "/mark-read alone"),
            ("/quit now", "/quit alone"),
            ("/frob", "there is no /frob; /help"),
            ("/", "there is no /; /help"),
        ] {
            let error = parse(line).unwrap_err();
            assert!(error.contains(expected), "{line:?}: {error}");
        }
    }

    #[test]
    fn help_has_every_command() {
        for command in COMMANDS.iter().filter(|command| **command != "/help") {
            assert!(HELP.contains(command.trim()), "{command}");
        }
    }

    #[test]
    fn commands_and_names_are_completed() {
        let names = ["bob", "bobby", "eve"].map(str::to_owned).into();
        let complete = |line: &str| complete(line, &names);
        assert_eq!(complete("/messa"), (0, vec!["/messages ".to_owned()]));
        assert_eq!(
            complete("/re"),
            (0, ["/react ", "/read ", "/remove ", "/rename ", "/reply "].map(str::to_owned).to_vec())
        );
        assert_eq!(complete("@bob"), (1, vec!["bob ".to_owned(), "bobby ".to_owned()]));
        assert_eq!(complete("/to e"), (4, vec!["eve".to_owned()]));
        assert_eq!(complete("/invite bob e"), (12, vec!["eve ".to_owned()]));
        assert_eq!(complete("hello @e"), (7, vec!["eve ".to_owned()]));
        assert_eq!(complete("hello e").1, [""; 0]);
    }

    #[test]
    fn paths_are_completed_so_that_they_can_be_parsed() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("my cat's.png"), "").unwrap();
        fs::write(folder.path().join(".hidden"), "").unwrap();
        fs::create_dir(folder.path().join("more")).unwrap();
        let root = folder.path().display();
        let complete = |line: String| complete(&line, &BTreeSet::new());
        let cat = format!("{root}/my\\ cat\\'s.png ");
        assert_eq!(complete(format!("/file {root}/m")), (6, vec![format!("{root}/more/"), cat.clone()]));
        assert_eq!(complete(format!("/save 17 {root}/my\\ c")), (9, vec![cat.clone()]));
        assert_eq!(complete(format!("/file {root}/.h")).1, [format!("{root}/.hidden ")]);
        assert_eq!(
            parse(&format!("/file {cat}")),
            Ok(LineCommand::File(folder.path().join("my cat's.png"), String::new()))
        );
    }
}
