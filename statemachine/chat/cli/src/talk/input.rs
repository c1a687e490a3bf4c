//! Handles the lines and keys that the user types in the interactive mode.

use std::path::Path;

use anyhow::Result;
use replicator_proto::chat::v1::{self as chat, chat_query::Action as Query, chat_request::Action};
use serde_json::json;
use tokio::time::Instant;

use super::{
    Talk,
    changes::PAGE_SIZE,
    commands::{self, LineCommand},
    contacts::PRESENCE_TIMEOUT,
    login::keys_of,
    unread::Unread,
    view::Input,
    worker::{Job, Outgoing},
};
use crate::{conversation::Conversation, failure::usage, files::Attachment, inbox, output::visible};

const NO_PARTNER: &str = "to whom? Write /to NAME first, or @NAME TEXT";

impl Talk {
    pub(super) fn input(&mut self, input: Input) -> Result<()> {
        if matches!(input, Input::Line(_) | Input::Secret(_) | Input::End | Input::Failed(_)) {
            self.is_line_requested = false;
        }
        match input {
            Input::Line(line) => {
                self.line_number += 1;
                self.line(&line)
            }
            Input::Secret(password) => self.log_in(&password),
            Input::Editing(line) => {
                match commands::parse(&line) {
                    Ok(LineCommand::Text(_) | LineCommand::Reply(..)) => self.send_typing(),
                    Ok(LineCommand::TextTo(to, _)) => {
                        self.contacts.send_typing(&Conversation::with(&to), &self.live.notices, Instant::now());
                    }
                    _ => {}
                }
                Ok(())
            }
            Input::Moved => self.moved(),
            Input::NextUnread => {
                // Cycles, because a conversation with more than a screen of unread messages stays unread.
                let places: Vec<_> =
                    self.unread_conversations().into_iter().map(|(one, _)| Conversation::from(one)).collect();
                let open = places.iter().position(|place| self.partner.as_ref().is_some_and(|open| open.is(place)));
                let next = open.map_or(0, |open| (open + 1) % places.len());
                places.into_iter().nth(next).map_or(Ok(()), |place| self.open(Some(place)))
            }
            Input::Older => {
                if let Some(before_id) = self.view.rooms().and_then(|rooms| rooms.current().history?) {
                    self.fetch_history(Some(before_id));
                }
                Ok(())
            }
            Input::Cleared => {
                // After `/quit`, the program waits for requests in flight. Ctrl-C skips the wait.
                if self.ending {
                    self.end.get_or_insert(Ok(()));
                }
                Ok(())
            }
            Input::End => self.quit(),
            Input::Failed(error) => {
                self.end = Some(Err(error));
                Ok(())
            }
        }
    }

    fn line(&mut self, line: &str) -> Result<()> {
        let command = match commands::parse(line) {
            Ok(command) => command,
            Err(why) => {
                if line.split_whitespace().next() == Some("/group") {
                    self.open(None)?; // As if the servers had refused the group.
                }
                self.view.echo(line)?;
                return self.wrong(&why);
            }
        };
        // Don't echo commands whose effect is visible in the conversation itself.
        let is_seen = matches!(
            command,
            LineCommand::Nothing
                | LineCommand::Text(_)
                | LineCommand::TextTo(..)
                | LineCommand::Reply(..)
                | LineCommand::Edit(..)
                | LineCommand::Unsend(_)
                | LineCommand::File(..)
                | LineCommand::Execute(Action::React(_))
                | LineCommand::Open(_)
        );
        if !is_seen {
            self.view.echo(line)?;
        }
        match command {
            LineCommand::Nothing => {}
            LineCommand::Text(text) => match self.partner.clone() {
                Some(to) => self.send(to, text, 0, None),
                None => return self.wrong(NO_PARTNER),
            },
            // No account can be named "everyone". In a group, this line is a message that mentions all members.
            LineCommand::TextTo(name, _)
                if name.eq_ignore_ascii_case("everyone") && self.partner.as_ref().is_some_and(|to| to.is_group) =>
            {
                return self.line(&format!("/say {line}"));
            }
            LineCommand::TextTo(name, text) => {
                let outgoing = Outgoing { is_typed: true, ..self.outgoing(Conversation::with(&name), text) };
                self.queue_line_job(Job::Send(outgoing));
            }
            LineCommand::Open(None) => return self.open(None),
            LineCommand::Open(Some(name)) => self.queue_line_job(Job::Find(name, None)),
            LineCommand::Reply(id, text) => return self.reply_to(id, text),
            LineCommand::Edit(message_id, text) => match self.place_of(message_id) {
                Some(to) => self.queue_line_job(Job::Edit { to, message_id, text }),
                None => return self.wrong("of a message to whom? Write /to NAME first"),
            },
            LineCommand::Unsend(message_id) => {
                self.queue_line_job(Job::Execute(Action::Unsend(chat::Unsend { message_id })))
            }
            LineCommand::File(path, text) => return self.send_file(&path, text),
            LineCommand::Save(message_id, path) => self.queue_line_job(Job::Save { message_id, path }),
            LineCommand::Read(limit) => {
                let marked = self.unread.values().map(Unread::marked_count).sum();
                self.queue_line_job(Job::Read { limit: limit as usize, marked });
            }
            LineCommand::MarkRead => self.queue_line_job(Job::MarkAll),
            LineCommand::Execute(action) => self.queue_line_job(Job::Execute(action)),
            LineCommand::Query(query) => self.queue_line_job(Job::Query(query)),
            LineCommand::Who => {
                self.contacts.ask(&self.live.notices, Instant::now());
                self.presence_deadline = Some(Instant::now() + PRESENCE_TIMEOUT);
            }
            LineCommand::Typing if self.partner.is_none() => return self.wrong(NO_PARTNER),
            LineCommand::Typing => self.send_typing(),
            LineCommand::LogIn => return self.ask_password(),
            LineCommand::Help => self.view.show("help", json!({ "text": commands::HELP }), commands::HELP)?,
            LineCommand::Quit => return self.quit(),
            command => return self.run_conversation_command(command),
        }
        Ok(())
    }

    /// Executes the commands about conversations.
    fn run_conversation_command(&mut self, command: LineCommand) -> Result<()> {
        let partner = self.partner.clone().filter(|partner| partner.id != 0);
        let group = partner.clone().filter(|partner| partner.is_group).map(|group| group.id);
        let job = match (command, partner, group) {
            (LineCommand::Messages(page_size), Some(partner), _) => {
                let query = chat::ListHistory { conversation: partner.id, page_size, ..Default::default() };
                Job::Query(Query::ListHistory(query))
            }
            (LineCommand::Messages(count), None, _) => Job::Query(inbox::last_received(count)),
            (LineCommand::Chats, ..) => Job::Query(Query::ListConversations(chat::ListConversations::default())),
            (LineCommand::Search(search), Some(partner), _) => Job::Query(Query::ListHistory(chat::ListHistory {
                conversation: partner.id,
                search,
                page_size: PAGE_SIZE,
                ..Default::default()
            })),
            (LineCommand::Search(_), ..) => return self.wrong("in which conversation? Write /to NAME first"),
            (LineCommand::Group(name, members), ..) => {
                Job::Execute(Action::CreateGroup(chat::CreateGroup { name, members }))
            }
            (LineCommand::Invite(accounts), _, Some(conversation)) => {
                Job::Execute(Action::Invite(chat::Invite { conversation, accounts }))
            }
            (LineCommand::Remove(account), _, Some(conversation)) => {
                Job::Execute(Action::RemoveMember(chat::RemoveMember { conversation, account }))
            }
            (LineCommand::SetAdmin(account, is_admin), _, Some(conversation)) => {
                Job::Execute(Action::SetAdmin(chat::SetAdmin { conversation, account, is_admin }))
            }
            (LineCommand::Mute(is_muted), Some(partner), _) => {
                Job::Execute(Action::Mute(chat::Mute { conversation: partner.id, is_muted }))
            }
            (LineCommand::Mute(_), ..) => return self.wrong("which conversation? Write /to NAME first"),
            (LineCommand::Rename(name), _, Some(conversation)) => {
                Job::Execute(Action::RenameGroup(chat::RenameGroup { conversation, name }))
            }
            (LineCommand::Members, _, Some(conversation)) => {
                Job::Query(Query::ListMembers(chat::ListMembers { conversation }))
            }
            (LineCommand::Leave, _, Some(conversation)) => {
                Job::Execute(Action::LeaveGroup(chat::LeaveGroup { conversation }))
            }
            _ => return self.wrong("of which group? Write /to NAME first, or make one by /group NAME WHO…"),
        };
        self.queue_line_job(job);
        Ok(())
    }

    /// Reports a usage error in a typed line.
    pub(super) fn wrong(&mut self, why: &str) -> Result<()> {
        self.fail_line("not understood", &usage(why))
    }

    /// Reports that a typed line has failed. A script stops here, because its next lines may rely on this one: after a
    /// mistyped `/to`, they would go to the previous recipient.
    pub(super) fn fail_line(&mut self, what: &str, error: &anyhow::Error) -> Result<()> {
        if !self.view.is_terminal() {
            (self.has_script_failed, self.ending) = (true, true);
        }
        self.view.failed(what, error)
    }

    fn outgoing(&mut self, to: Conversation, text: String) -> Outgoing {
        self.contacts.reset_typing_notice();
        Outgoing { to, is_typed: false, text, reply_to: 0, file: None }
    }

    fn send(&mut self, to: Conversation, text: String, reply_to: u64, file: Option<Attachment>) {
        let outgoing = Outgoing { reply_to, file, ..self.outgoing(to, text) };
        self.queue_line_job(Job::Send(outgoing));
    }

    fn send_file(&mut self, path: &Path, text: String) -> Result<()> {
        let Some(to) = self.partner.clone() else { return self.wrong(NO_PARTNER) };
        let file = match text.is_empty() || path.exists() {
            true => Attachment::read(path),
            // The user may have forgotten to quote a path with spaces, so that the rest of it was parsed as the text.
            false => {
                let path = visible(&path.to_string_lossy());
                Err(usage(format!("there is no file {path}; write a path with blanks in quotes")))
            }
        };
        match file {
            Ok(file) => {
                self.send(to, text, 0, Some(file));
                Ok(())
            }
            Err(error) => self.fail_line(&format!("not sent to {}", visible(&to.name)), &error),
        }
    }

    fn reply_to(&mut self, id: u64, text: String) -> Result<()> {
        match self.place_of(id) {
            Some(to) => {
                self.send(to, text, id, None);
                Ok(())
            }
            None => self.wrong(NO_PARTNER),
        }
    }

    /// Returns the conversation of message `id` if it is cached, and otherwise the current conversation.
    fn place_of(&mut self, id: u64) -> Option<Conversation> {
        self.places.get(&id).or(self.partner.as_ref()).cloned()
    }

    fn send_typing(&mut self) {
        if let Some(partner) = &self.partner {
            self.contacts.send_typing(partner, &self.live.notices, Instant::now());
        }
    }

    /// Opens a conversation, to which typed texts are sent from then on, or the lobby if `place` is None.
    pub(super) fn open(&mut self, place: Option<Conversation>) -> Result<()> {
        if let Some(terminal) = self.view.terminal() {
            terminal.change_room(|rooms| rooms.open(place.as_ref()));
        }
        self.partner = place;
        self.entered()
    }

    /// Updates the current conversation after the user has switched rooms with a key.
    fn moved(&mut self) -> Result<()> {
        if let Some(terminal) = self.view.terminal() {
            self.partner = terminal.rooms.current().conversation.clone();
        }
        self.entered()
    }

    fn entered(&mut self) -> Result<()> {
        if let Some(partner) = self.partner.as_ref().filter(|partner| !partner.is_group) {
            self.contacts.know(&partner.name);
            self.contacts.greet(&partner.name, &self.live.notices);
            self.update_names();
        }
        self.fetch_history(None);
        Ok(())
    }

    fn ask_password(&mut self) -> Result<()> {
        let prompt = format!("Password of {}: ", visible(&self.name));
        match self.view.terminal() {
            Some(terminal) => {
                terminal.ask_secret(prompt);
                Ok(())
            }
            None => self.wrong("there is no terminal to ask for a password; set CHAT_PASSWORD or give --password-file"),
        }
    }

    fn log_in(&mut self, password: &str) -> Result<()> {
        match keys_of(&self.name, password) {
            Ok(keys) => {
                self.keys = Some(keys);
                self.logged_out = false;
                self.renew();
                Ok(())
            }
            Err(error) => self.view.failed("not logged in", &error),
        }
    }

    fn quit(&mut self) -> Result<()> {
        self.ending = true;
        if !self.in_flight.is_empty() && self.view.is_terminal() {
            let text = format!("waiting for {} on the way; Ctrl-C ends at once", self.in_flight.len());
            self.view.note("ending", json!({ "under_way": self.in_flight.len() }), &text)?;
        }
        Ok(())
    }
}
