//! `chat send`: sends one message, with a file if wanted, or each line of standard input.
//!
//! The command prints "sent" after it has saved the session's progress. So the same message is never reported twice,
//! even if this process is killed in between and run again.

use std::collections::VecDeque;

use anyhow::{Context as _, Result, bail};
use prost::Message as _;
use replicator_client::{Error, Executed, Outcome};
use replicator_proto::chat::v1::{self as chat, ChatRequest, chat_request};
use replicator_terminal::BadLine;
use serde_json::json;

use crate::{
    account::{self, Account, Reply, unexpected},
    args::{Global, Send},
    conversation::Conversation,
    failure::{error_json, explain, is_refused, message, usage},
    files::Attachment,
    lines::{self, Lines},
    output::{print, tell, visible},
};

/// The account or group to which messages are sent.
struct Recipient {
    name: String,
    /// The conversation's id, or 0 to send to the account `name`.
    conversation: u64,
    /// Id of the message being replied to, or 0.
    reply_to: u64,
}

fn action(to: &Recipient, text: String) -> chat_request::Action {
    match (to.conversation, to.reply_to) {
        (0, 0) => chat_request::Action::Send(chat::Send { to: to.name.clone(), text }),
        _ => chat_request::Action::Post(post(to, text)),
    }
}

fn post(Recipient { name, conversation, reply_to }: &Recipient, text: String) -> chat::Post {
    let to = if *conversation == 0 { name.clone() } else { String::new() };
    chat::Post { conversation: *conversation, to, text, reply_to: *reply_to, file: None }
}

pub(super) async fn send(global: &Global, send: Send) -> Result<()> {
    if global.vote && send.window.is_some_and(|window| window > 1) {
        return Err(usage("--vote sends one line at a time; leave out --window"));
    }
    let file = send.file.as_deref().map(Attachment::read).transpose()?;
    let mut account = Account::open(global).await?;
    // With a file, an unknown name must fail before the upload.
    let Conversation { id, name, .. } = Conversation::recipient(&account, &send.to, file.is_some()).await?;
    let to = Recipient { name, conversation: id, reply_to: send.reply_to.unwrap_or(0) };
    if send.stdin {
        let input = lines::read();
        let mut sender = Sender { global, to, failed: 0, sent: 0 };
        let window = send.window.unwrap_or(1) as usize;
        let client = account.session.client();
        let is_pipelined =
            window > 1 && client.may_use_streams().await.map_err(|error| explain(error, &account.name))?;
        return match is_pipelined {
            true => sender.pipelined(&mut account, input, window).await,
            false => sender.one_by_one(&mut account, input).await,
        };
    }
    let text = send.text.join(" ");
    if let Some(file) = file {
        let post = chat::Post { file: Some(file.description.clone()), ..post(&to, text) };
        account.upload(&file, &post).await?;
        let (reply, executed) = account.execute(chat_request::Action::Post(post)).await?;
        return acknowledge(global, &to.name, reply, &executed, None);
    }
    let (reply, executed) = account.execute(action(&to, text)).await?;
    acknowledge(global, &to.name, reply, &executed, None)
}

/// Prints that a message was delivered to the recipient's mailbox.
fn acknowledge(global: &Global, to: &str, reply: Reply, executed: &Executed, line: Option<u64>) -> Result<()> {
    let Reply::Sent(sent) = reply else { return Err(unexpected()) };
    let mut json = json!({
        "message_id": sent.message_id,
        "to": to,
        "pushed_to": sent.pushed_to,
        "log_index": executed.log_index.0,
        "node": executed.node_id,
    });
    if let Some(line) = line {
        json["line"] = line.into();
    }
    print(global, json, || format!("sent {} to {}", sent.message_id, visible(to)))
}

/// Extends the error of a rejected line with the numbers of later lines that were delivered anyway.
fn with_sent_lines(error: anyhow::Error, arrived: &[String]) -> anyhow::Error {
    match arrived {
        [] => error,
        _ => error.context(format!("leave out the lines that arrived: {}", arrived.join(", "))),
    }
}

/// Combines the errors of a line with an unknown outcome and of an earlier, rejected line. The user must resend the
/// line with the unknown outcome first, or the rejected line would take its sequence number.
fn with_refused_line(unknown: anyhow::Error, refused: Option<anyhow::Error>) -> anyhow::Error {
    match refused {
        None => unknown,
        Some(refused) => unknown.context(format!("{}. But do this first", message(&refused))),
    }
}

struct Sender<'a> {
    global: &'a Global,
    to: Recipient,
    sent: u64,
    failed: u64,
}

impl Sender<'_> {
    /// Sends the lines one at a time, awaiting each response. Unlocks the login between lines, for other commands.
    async fn one_by_one(&mut self, account: &mut Account, mut input: Lines) -> Result<()> {
        loop {
            account.unlock();
            if !self.next(account, &mut input).await? {
                return self.end();
            }
        }
    }

    /// Sends the next line. Returns false at the end of the input.
    async fn next(&mut self, account: &mut Account, input: &mut Lines) -> Result<bool> {
        let Some((number, line)) = input.recv().await else { return Ok(false) };
        let line = line.with_context(|| format!("line {number}"))?;
        if let Some(text) = self.text(number, line) {
            account.lock().await?;
            let done = account.execute(action(&self.to, text)).await;
            self.report_outcome(number, done)?;
        }
        Ok(true)
    }

    /// Keeps up to `window` lines in flight. Holds the login's lock until all lines are acknowledged.
    async fn pipelined(&mut self, account: &mut Account, mut input: Lines, window: usize) -> Result<()> {
        // Send the first message alone, to resynchronise the sequence number if an earlier command was killed before
        // saving.
        while self.sent == 0 {
            if !self.next(account, &mut input).await? {
                return self.end();
            }
        }
        account.login.unresolved = true;
        account.save(false)?;
        let pipeline = account.session.pipeline(window).await.map_err(|error| explain(error, &account.name))?;
        let mut in_flight: VecDeque<(u64, Outcome)> = VecDeque::new();
        let mut open = true;
        // The error that stopped sending, the number of the first failed line, and the later lines that were delivered.
        let (mut stopped, mut failed, mut arrived) = (None, u64::MAX, Vec::new());
        while open || !in_flight.is_empty() {
            let room = open && in_flight.len() < pipeline.window();
            let done = tokio::select! {
                // Reports results before it sends more.
                biased;
                outcome = async { (&mut in_flight[0].1).await }, if !in_flight.is_empty() => {
                    let Some((number, _)) = in_flight.pop_front() else { break };
                    if outcome.as_ref().is_err_and(Error::is_outcome_unknown) {
                        // Don't save, so that a rerun gives this line and all later lines the same sequence numbers
                        // again.
                        let unknown = self.report_outcome(number, account::answered(outcome, &account.name));
                        return unknown.map_err(|error| with_refused_line(error, stopped.map(|error| with_sent_lines(error, &arrived))));
                    }
                    // Skip the save if the last one covers this line. A save takes milliseconds, during which more
                    // lines complete.
                    let saved_below = account.login.session.next_sequence;
                    if !outcome.as_ref().is_ok_and(|executed| executed.sequence < saved_below) {
                        account.save(false)?;
                    }
                    let sent = self.sent;
                    let reported = self.report_outcome(number, account::answered(outcome, &account.name));
                    if reported.is_err() {
                        failed = failed.min(number);
                    } else if self.sent > sent && number > failed {
                        arrived.push(number.to_string());
                    }
                    reported
                }
                line = input.recv(), if room => match line {
                    None => {
                        open = false;
                        Ok(())
                    }
                    Some((number, Err(error))) => Err(error.context(format!("line {number}"))),
                    Some((number, Ok(line))) => {
                        let Some(text) = self.text(number, line) else { continue };
                        let request = ChatRequest { action: Some(action(&self.to, text)) }.encode_to_vec();
                        let submitted = pipeline.submit(request).await;
                        submitted.map(|outcome| in_flight.push_back((number, outcome))).map_err(|e| explain(e, &account.name))
                    }
                },
            };
            // After an error, stop reading input, but wait for the lines in flight.
            if let Err(error) = done {
                open = false;
                stopped.get_or_insert(error);
            }
        }
        let closed = pipeline.close().await.map_err(|error| explain(error, &account.name));
        account.login.unresolved = false;
        account.save(true)?;
        match stopped {
            None => closed.and_then(|()| self.end()),
            Some(error) => Err(with_sent_lines(error, &arrived)),
        }
    }

    /// Reports the outcome of a line.
    fn report_outcome(&mut self, number: u64, done: Result<(Reply, Executed)>) -> Result<()> {
        match done {
            Ok((reply, executed)) => {
                self.sent += 1;
                acknowledge(self.global, &self.to.name, reply, &executed, Some(number))
            }
            Err(error) => self.failed(number, error),
        }
    }

    fn text(&mut self, number: u64, line: Result<String, BadLine>) -> Option<String> {
        match line {
            Ok(text) => Some(text).filter(|text| !text.is_empty()),
            Err(error) => {
                self.report_refusal(number, &error.into());
                None
            }
        }
    }

    fn report_refusal(&mut self, number: u64, error: &anyhow::Error) {
        self.failed += 1;
        let json = json!({ "error": error_json(error), "line": number });
        tell(self.global.output, json, &format!("line {number} was not sent: {}", message(error)));
    }

    /// Handles a failed line. If only its text was invalid, reports it and continues. Any other error, such as a full
    /// mailbox, would affect later lines too, and ends the command.
    fn failed(&mut self, number: u64, error: anyhow::Error) -> Result<()> {
        if is_refused(&error, chat::ChatErrorCode::Invalid) {
            self.report_refusal(number, &error);
            return Ok(());
        }
        let sent = self.sent;
        Err(error.context(format!(
            "stopped at line {number}; sent before it: {sent}. Go on with the input from line {number} on"
        )))
    }

    fn end(&self) -> Result<()> {
        match self.failed {
            0 => Ok(()),
            failed => bail!("lines not sent: {failed}; sent: {}", self.sent),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::{args::Cli, failure::refused};

    fn bob() -> Recipient {
        Recipient { name: "bob".to_owned(), conversation: 0, reply_to: 0 }
    }

    #[test]
    fn empty_lines_are_skipped_and_malformed_ones_refused() {
        let Cli { global, .. } = Cli::try_parse_from(["chat"]).unwrap();
        let mut sender = Sender { global: &global, to: bob(), sent: 0, failed: 0 };
        assert_eq!(sender.text(1, Ok("hi ".into())).as_deref(), Some("hi "));
        assert_eq!((sender.text(2, Ok(String::new())), sender.failed), (None, 0));
        assert_eq!((sender.text(3, Err(BadLine::CarriageReturn)), sender.failed), (None, 1));
    }

    #[test]
    fn refused_text_is_skipped_and_other_errors_end_the_command() {
        let Cli { global, .. } = Cli::try_parse_from(["chat"]).unwrap();
        let mut sender = Sender { global: &global, to: bob(), sent: 2, failed: 0 };
        let refused = |code: chat::ChatErrorCode, message: &str| {
            refused(chat::ChatError { code: code.into(), message: message.into() }, "alice")
        };
        sender.failed(3, refused(chat::ChatErrorCode::Invalid, "too long")).unwrap();
        assert_eq!(sender.end().unwrap_err().to_string(), "lines not sent: 1; sent: 2");
        for (error, why) in
            [(anyhow::anyhow!("gone"), "gone"), (refused(chat::ChatErrorCode::MailboxFull, "full"), "full")]
        {
            let stopped = sender.failed(4, error).unwrap_err();
            assert_eq!(
                format!("{stopped:#}"),
                format!("stopped at line 4; sent before it: 2. Go on with the input from line 4 on: {why}")
            );
        }
        let unknown = || anyhow::anyhow!("line 8 has no answer");
        let refused = with_sent_lines(anyhow::anyhow!("line 4 was refused"), &["5".to_owned(), "7".to_owned()]);
        assert_eq!(
            format!("{:#}", with_refused_line(unknown(), Some(refused))),
            "leave out the lines that arrived: 5, 7: line 4 was refused. But do this first: line 8 has no answer"
        );
        assert_eq!(format!("{:#}", with_refused_line(unknown(), None)), "line 8 has no answer");
    }
}
