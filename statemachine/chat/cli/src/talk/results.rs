//! Handles the results of the jobs that typed lines have requested.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Result;
use replicator_client::Executed;
use replicator_proto::chat::v1::{self as chat, chat_query::Action as Query, chat_request::Action};
use serde_json::{Value, json};

use super::{
    Talk,
    conversations::Conversation,
    worker::{Job, JobResult, Outgoing},
};
use crate::{
    account::{Reply, unexpected},
    failure::{Refused, needs_login},
    output::{self, message_json, visible},
};

impl Talk {
    pub(super) fn handle_result(&mut self, done: JobResult) -> Result<()> {
        if let Some(executed) = &done.executed {
            self.note_node(&executed.node_id)?;
        }
        match done.job {
            Job::Mark { .. } => self.marked(done),
            Job::CatchUp(_) => self.handle_catch_up(done),
            Job::History(..) => self.handle_history(done),
            Job::Renew { .. } => self.renewed(done),
            Job::Forget => {
                self.end = Some(done.result.map(|_| ()));
                Ok(())
            }
            _ => self.handle_line_result(done),
        }
    }

    fn handle_line_result(&mut self, done: JobResult) -> Result<()> {
        self.in_flight.pop_front();
        if self.in_flight.is_empty() {
            self.slow_reported = false;
        }
        match done.result {
            Ok(reply) => self.reply(done.job, reply, done.executed),
            Err(error) if needs_login(&error) && (!done.maybe_sent || error.is::<Refused>()) => {
                // The request was certainly not executed, so it is repeated after the next login.
                self.awaiting_login.push_back(done.job);
                self.handle_lost_login(error)
            }
            Err(error) => {
                self.failed += 1;
                self.opening = false;
                let what = done.job.failure_text();
                if needs_login(&error) {
                    let error = error.context("the login ended meanwhile, so this may or may not have been done");
                    self.view.failed(&what, &error)?;
                    return self.handle_lost_login(error);
                }
                self.view.failed(&what, &error)
            }
        }
    }

    fn reply(&mut self, job: Job, reply: Reply, executed: Option<Executed>) -> Result<()> {
        match (job, reply) {
            (Job::Send(outgoing), Reply::Sent(sent)) => self.sent(outgoing, &sent, executed),
            (Job::Find(name), Reply::Accounts(found)) => {
                self.opening = false;
                match found.accounts.into_iter().next() {
                    Some(account) => self.open(Some(Conversation::with(&account))),
                    None => {
                        // Leave the previous conversation, so that lines typed ahead aren't sent to it.
                        self.open(None)?;
                        let why =
                            format!("there is no account or group called {}; /list shows all accounts", visible(&name));
                        self.wrong(&why)
                    }
                }
            }
            (Job::Save { message_id, path: Some(path) }, Reply::Done(_)) => {
                self.view.show("saved", output::saved_json(message_id, &path), &output::saved(message_id, &path))
            }
            (Job::Read(_), Reply::Messages(read)) => {
                for message in &read.messages {
                    self.shown.asked_for(message.id);
                    let place = self.place(message);
                    self.remember(message.id, &place);
                    let seen = self.conversations.see(&place, message.id, true);
                    self.seen(seen);
                    if message.conversation != 0 {
                        // These are the oldest unread messages, so all earlier ones were read.
                        self.read_up_to.insert(message.conversation, message.id);
                    }
                }
                self.unread = read.unread;
                self.listed(&read, self.unread)
            }
            (Job::Query(_), Reply::Messages(listed)) => {
                for message in &listed.messages {
                    let place = self.place(message);
                    self.remember(message.id, &place);
                }
                self.listed(&listed, 0)
            }
            (Job::Query(Query::ListMembers(_)), Reply::Accounts(members)) => {
                let json = json!({ "accounts": members.accounts, "admins": members.admins });
                self.view.show("accounts", json, &output::members(&members))
            }
            (Job::Query(_), Reply::Accounts(found)) => {
                let text = output::accounts(&found.accounts);
                self.view.show("accounts", json!({ "accounts": found.accounts }), &text)
            }
            (Job::Query(_), Reply::Conversations(found)) => {
                let json = found.conversations.iter().map(output::conversation_json).collect::<Vec<_>>();
                let text = output::conversations(&found.conversations);
                self.view.show("conversations", json!({ "conversations": json }), &text)
            }
            (Job::Edit { to, message_id, text, .. }, Reply::Edited(done)) => {
                if self.view.terminal().is_some_and(|terminal| terminal.rooms.edit(message_id, &text)) {
                    return Ok(());
                }
                let shown = format!("edited #{message_id} to {}: {}", visible(&to.name), output::lines_of(&text));
                let json =
                    json!({ "message_id": message_id, "to": to.name, "text": text, "pushed_to": done.pushed_to });
                self.view.show("changed", json, &shown)
            }
            (Job::Execute(action), reply) => self.done(action, reply),
            _ => Err(unexpected()),
        }
    }

    /// Shows the result of a request that isn't a message.
    fn done(&mut self, action: Action, reply: Reply) -> Result<()> {
        match (action, reply) {
            (Action::DeleteMessages(asked), Reply::Deleted(deleted)) => {
                let text = format!("deleted {} of {}", deleted.count, asked.message_ids.len());
                self.view.show("deleted", json!({ "deleted": deleted.count }), &text)
            }
            (Action::React(chat::React { message_id, reaction }), Reply::Reacted(done)) => {
                let notice = chat::ReactionNotice { message_id, from: self.name.clone(), reaction: reaction.clone() };
                if self.view.terminal().is_some_and(|terminal| terminal.rooms.react(&notice)) {
                    return Ok(());
                }
                let json = json!({
                    "message_id": message_id, "reaction": output::some(&reaction), "pushed_to": done.pushed_to,
                });
                self.view.show("reacted", json, &output::reacted(message_id, &reaction))
            }
            (Action::Unsend(unsent), Reply::Done(_)) => {
                let id = unsent.message_id;
                if let Some(terminal) = self.view.terminal() {
                    terminal.rooms.remove(id);
                    return Ok(());
                }
                self.view.show("unsent", json!({ "message_id": id }), &format!("deleted #{id} for everybody"))
            }
            (Action::LeaveGroup(left), Reply::Done(_)) => {
                if let Some(terminal) = self.view.terminal() {
                    terminal.rooms.close(left.conversation);
                }
                self.catch_up();
                self.open(None)?;
                self.view.show("left", json!({ "conversation": left.conversation }), "you have left the group")
            }
            (Action::Mute(_), Reply::Conversation(now)) => {
                self.catch_up();
                self.view.show("conversation", output::conversation_json(&now), &output::muted(&now))
            }
            (action, Reply::Conversation(now)) => {
                let is_new = matches!(action, Action::CreateGroup(_));
                self.catch_up();
                if is_new {
                    self.open(Some(Conversation::from(&now)))?;
                }
                let text = format!("{}: {}", visible(&now.name), output::count(now.members as usize, "member"));
                self.view.show("conversation", output::conversation_json(&now), &text)
            }
            _ => Err(unexpected()),
        }
    }

    /// Shows a message that the user has sent, after the servers have accepted it.
    fn sent(&mut self, outgoing: Outgoing, sent: &chat::Sent, executed: Option<Executed>) -> Result<()> {
        let Outgoing { mut to, text, reply_to, file, .. } = outgoing;
        let file = file.map(|file| file.description);
        let mut json = json!({
            "message_id": sent.message_id, "to": to.name, "text": text, "pushed_to": sent.pushed_to,
            "file": file.as_ref().map(output::file_json),
        });
        if let Some(executed) = executed {
            json["log_index"] = executed.log_index.0.into();
            json["node"] = executed.node_id.into();
        }
        if to.id == 0 && sent.conversation != 0 {
            to.id = sent.conversation;
            // This first message has created the conversation, so its id is known now.
            if self.partner.as_ref().is_some_and(|partner| partner.is(&to)) {
                self.partner = Some(to.clone());
            }
        }
        self.remember(sent.message_id, &to);
        let now_us = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_micros() as i64);
        let message = chat::Message {
            id: sent.message_id,
            from: self.name.clone(),
            text,
            // Module versions before 3 don't return the message's timestamp.
            time_us: if sent.time_us == 0 { now_us() } else { sent.time_us },
            conversation: to.id,
            reply_to: self.view.terminal().and_then(|terminal| terminal.rooms.quote(reply_to)),
            file,
            ..chat::Message::default()
        };
        self.view.sent(&message, &to, json)
    }

    fn listed(&mut self, listed: &chat::Messages, left: u64) -> Result<()> {
        let messages: Vec<Value> = listed.messages.iter().map(message_json).collect();
        let text = output::messages(&listed.messages, left);
        self.view.show("messages", json!({ "messages": messages, "unread": self.unread }), &text)
    }

    fn marked(&mut self, done: JobResult) -> Result<()> {
        self.marking = false;
        match (done.result, done.job) {
            (Ok(_), _) => Ok(()),
            (Err(error), Job::Mark { message_ids, up_to, .. }) if needs_login(&error) => {
                self.unmarked.extend(message_ids);
                self.read_up_to.extend(up_to);
                self.handle_lost_login(error)
            }
            (Err(error), _) => self.view.failed("messages shown are not marked read", &error),
        }
    }
}
