//! The input and output of the interactive mode: at a terminal, as plain text, or as JSON.

use anyhow::{Context as _, Result};
use replicator_proto::chat::v1::Message;
use replicator_terminal::Format;
use serde_json::{Value, json};

use super::{
    rooms::Rooms,
    terminal::{self, Terminal},
};
use crate::{
    args::Global,
    conversation::Conversation,
    failure::{error_json, message},
    lines::{self, Lines},
    output::{BOLD, DIM, lines_of, message_content, tell, visible, write},
};

pub(super) enum Input {
    /// The user finished a text.
    Line(String),
    /// The user entered a hidden text, such as a password.
    Secret(String),
    /// The user changed the current text.
    Editing(String),
    /// The user has switched the terminal to another conversation, or to the lobby, which shows all.
    Moved,
    /// The user wants to see the next conversation with unread messages.
    NextUnread,
    /// The user has scrolled to the top of the room, so older messages should be fetched.
    Older,
    /// The user discarded the text with Ctrl-C.
    Cleared,
    /// The input has ended.
    End,
    /// The input can't be read, or the user has interrupted the program.
    Failed(anyhow::Error),
}

/// Where the interactive mode prints events and reads lines. Functions that print fail if the output is closed.
pub(super) enum View {
    Terminal(Box<Terminal>),
    Plain(Lines),
    Json(Lines),
}

impl View {
    /// Uses the terminal if there is one, and standard input and output otherwise.
    pub(super) fn start(global: &Global) -> Result<Self> {
        match global.output {
            Format::Json => Ok(Self::Json(lines::read())),
            Format::Table if terminal::is_available() => Ok(Self::Terminal(Box::new(Terminal::start()?))),
            Format::Table => Ok(Self::Plain(lines::read())),
        }
    }

    pub(super) fn terminal(&mut self) -> Option<&mut Terminal> {
        match self {
            Self::Terminal(terminal) => Some(terminal),
            _ => None,
        }
    }

    pub(super) fn rooms(&mut self) -> Option<&mut Rooms> {
        self.terminal().map(|terminal| &mut terminal.rooms)
    }

    pub(super) fn is_terminal(&self) -> bool {
        matches!(self, Self::Terminal(_))
    }

    /// Waits for the user's next action. Cancel-safe.
    pub(super) async fn input(&mut self) -> Input {
        match self {
            Self::Terminal(terminal) => terminal.input().await,
            Self::Plain(lines) | Self::Json(lines) => match lines.recv().await {
                None => Input::End,
                Some((number, line)) => {
                    let text = line.and_then(|line| Ok(line?)).with_context(|| format!("line {number}"));
                    text.map_or_else(Input::Failed, Input::Line)
                }
            },
        }
    }

    /// Shows an event: `json` for programs, `text` for people.
    pub(super) fn show(&mut self, kind: &str, mut json: Value, text: &str) -> Result<()> {
        match self {
            Self::Terminal(terminal) => terminal.note(text),
            Self::Plain(_) => write(text)?,
            Self::Json(_) => {
                json["event"] = kind.into();
                write(&json.to_string())?;
            }
        }
        Ok(())
    }

    /// Prints a notice, such as `typing`, in JSON mode only. A terminal shows this information in the status row.
    pub(super) fn show_notice(&mut self, kind: &str, json: Value) -> Result<()> {
        match self {
            Self::Json(_) => self.show(kind, json, ""),
            _ => Ok(()),
        }
    }

    /// Shows a status message, such as "logged in again": dimmed in a terminal, on standard error in plain text mode,
    /// or as a JSON event.
    pub(super) fn note(&mut self, kind: &str, json: Value, text: &str) -> Result<()> {
        match self {
            Self::Plain(_) => tell(Format::Table, json, text),
            _ => self.show(kind, json, &format!("{DIM}{text}{DIM:#}"))?,
        }
        Ok(())
    }

    pub(super) fn failed(&mut self, what: &str, error: &anyhow::Error) -> Result<()> {
        let mut json = error_json(error);
        json["what"] = what.into();
        let red = anstyle::AnsiColor::Red.on_default();
        let text = format!("{red}{what}:{red:#} {}", lines_of(&message(error)));
        match self {
            Self::Plain(_) => tell(Format::Table, json, &text),
            _ => self.show("error", json, &text)?,
        }
        Ok(())
    }

    /// Shows that a message was delivered. `message` is what its recipients see.
    pub(super) fn sent(&mut self, message: &Message, to: &Conversation, json: Value) -> Result<()> {
        if let Some(rooms) = self.rooms() {
            // The feed has the exact version, which may have come already.
            if !rooms.has(message.id) {
                rooms.add(message, to);
            }
            return Ok(());
        }
        let (to, text) = (visible(&to.name), message_content(message));
        let shown = format!("{DIM}sent #{}{DIM:#} to {BOLD}{to}{BOLD:#}: {text}", message.id);
        self.show("sent", json, &shown)
    }

    /// Echoes a typed command above its output, and scrolls down to it. Does nothing outside of a terminal.
    pub(super) fn echo(&mut self, line: &str) -> Result<()> {
        let Some(rooms) = self.rooms() else { return Ok(()) };
        rooms.current_mut().scrolled = 0;
        self.note("", json!({}), &format!("> {}", lines_of(line)))
    }
}
