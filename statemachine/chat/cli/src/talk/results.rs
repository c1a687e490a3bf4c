//! Handles the results of the jobs that typed lines have requested.

use anyhow::Result;
use replicator_client::Executed;
use replicator_proto::chat::v1::{self as chat, chat_query::Action as Query, chat_request::Action};
use serde_json::json;

use super::{
    Talk,
    worker::{Job, JobResult, Outgoing},
};
use crate::{
    account::{Reply, unexpected},
    conversation::Conversation,
    failure::{Refused, needs_login},
    feed::Request,
    output::{self, visible},
};

impl Talk {
    pub(super) fn handle_result(&mut self, done: JobResult) -> Result<()> {
        self.marks_due = done.marks_due;
        if let Some(executed) = &done.executed {
            self.note_node(&executed.node_id)?;
            self.live.feed.request(Request::Changes);
        }
        match done.job {
            Job::Mark { .. } => {
                self.marking = false;
                match done.result {
                    Err(error) if needs_login(&error) => self.handle_lost_login(error),
                    Err(error) => self.view.failed("messages shown are not marked read", &error),
                    Ok(_) => Ok(()),
                }
            }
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
            Err(error) if needs_login(&error) => {
                let error = error.context("the login ended meanwhile, so this may or may not have been done");
                self.fail_job(&done.job, &error)?;
                self.handle_lost_login(error)
            }
            Err(error) => self.fail_job(&done.job, &error),
        }
    }

    /// Reports that the job of a typed line has failed.
    pub(super) fn fail_job(&mut self, job: &Job, error: &anyhow::Error) -> Result<()> {
        if job.opens() {
            self.open(None)?; // Lines that were typed ahead must not go to the previous conversation.
        }
        self.fail_line(&job.failure_text(), error)
    }

    fn reply(&mut self, job: Job, reply: Reply, executed: Option<Executed>) -> Result<()> {
        match (job, reply) {
            (Job::Send(outgoing), Reply::Sent(sent)) => self.sent(outgoing, &sent, executed),
            (Job::Find(_, Some(found)), _) => self.open(Some(found)),
            (Job::Find(name, None), _) => {
                self.open(None)?;
                self.wrong(&format!("there is no account or group called {}; /list shows all accounts", visible(&name)))
            }
            (Job::Save { message_id, path: Some(path) }, Reply::Done(_)) => {
                self.view.show("saved", output::saved_json(message_id, &path), &output::saved(message_id, &path))
            }
            (Job::Read { limit, .. }, Reply::Messages(unread)) => self.show_unread(unread.messages, limit),
            (Job::MarkAll, Reply::Marked(chat::Marked { count, .. })) => {
                self.live.feed.request(Request::Changes);
                self.view.show("marked", json!({ "marked": count }), &output::marked(count.into()))
            }
            (Job::Query(_), Reply::Messages(listed)) => {
                for message in &listed.messages {
                    let known = self.conversations.get(&message.conversation).map(Conversation::from);
                    self.remember(message, &known.unwrap_or_else(|| Conversation::with(&message.from)));
                }
                let (mut json, text) = output::listing(&listed.messages, &[], 0);
                json["unread"] = self.unread_count().into();
                self.view.show("messages", json, &text)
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
            (Job::Edit { to, message_id, text }, Reply::Edited(done)) => {
                if self.view.rooms().is_some_and(|rooms| rooms.has(message_id)) {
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
                if self.view.rooms().is_some_and(|rooms| rooms.has(message_id)) {
                    return Ok(());
                }
                let json = json!({
                    "message_id": message_id, "reaction": output::some(&reaction), "pushed_to": done.pushed_to,
                });
                self.view.show("reacted", json, &output::reacted(message_id, &reaction))
            }
            (Action::Unsend(_), Reply::Done(_)) if self.view.is_terminal() => Ok(()),
            (Action::Unsend(chat::Unsend { message_id: id }), Reply::Done(_)) => {
                self.view.show("unsent", json!({ "message_id": id }), &format!("deleted #{id} for everybody"))
            }
            (Action::LeaveGroup(left), Reply::Done(_)) => {
                self.open(None)?;
                self.view.show("left", json!({ "conversation": left.conversation }), "you have left the group")
            }
            (Action::Mute(_), Reply::Conversation(now)) => {
                self.view.show("conversation", output::conversation_json(&now), &output::muted(&now))
            }
            (action, Reply::Conversation(now)) => {
                if matches!(action, Action::CreateGroup(_)) {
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
        let Outgoing { mut to, text, file, .. } = outgoing;
        let file = file.map(|file| file.description);
        let mut json = json!({
            "message_id": sent.message_id, "to": to.name, "text": text, "pushed_to": sent.pushed_to,
            "file": file.as_ref().map(output::file_json),
        });
        if let Some(executed) = executed {
            json["log_index"] = executed.log_index.0.into();
            json["node"] = executed.node_id.into();
        }
        to.id = sent.conversation; // A first message creates the conversation.
        let message = chat::Message {
            id: sent.message_id,
            from: self.name.clone(),
            text,
            time_us: sent.time_us,
            conversation: to.id,
            file,
            ..chat::Message::default()
        };
        self.remember(&message, &to);
        self.view.sent(&message, &to, json)
    }
}
