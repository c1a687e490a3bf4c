//! Asks the operator before a command loses data. No answer means no.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Read as _, Write as _},
};

use rustix::termios::{OptionalActions, SpecialCodeIndex, tcgetattr, tcgetpgrp, tcsetattr};

use crate::output::{self, Format};

/// The longest line that a terminal in canonical mode delivers.
const LINE_BYTES_MAX: usize = 4096;

/// Why [`confirm_loss`] has failed, so that the command must not make the change that would lose data.
#[derive(Debug, thiserror::Error)]
pub enum Unconfirmed {
    /// The command has neither `--yes` nor a terminal for a prompt. The string describes the data that would be lost.
    #[error(
        "{0}\nThere is no terminal at which to ask, so this isn't done. To accept the loss, run the command with --yes"
    )]
    NoTerminal(String),
    /// The operator has answered the prompt with something other than a confirmation.
    #[error("it was not confirmed, so it isn't done")]
    Declined,
    #[error("can't ask for confirmation")]
    Io(#[from] io::Error),
}

/// A question at the terminal, and the answers that confirm it, in any letter case if `ignores_case`.
pub struct Question<'a> {
    pub prompt: &'a str,
    pub answers: &'a [&'a str],
    pub ignores_case: bool,
}

impl Question<'static> {
    pub const GO_ON: Self = Self::yes_or_no("Go on? [y/N]");
    pub const ACTIVATE: Self = Self::yes_or_no("Activate it anyway? [y/N]");

    const fn yes_or_no(prompt: &'static str) -> Self {
        Self { prompt, answers: &["y", "yes"], ignores_case: true }
    }
}

impl Question<'_> {
    fn is_confirmed_by(&self, typed: &str) -> bool {
        let typed = typed.trim();
        self.answers.iter().any(|answer| typed == *answer || self.ignores_case && typed.eq_ignore_ascii_case(answer))
    }
}

/// Prints `loss`, and succeeds only if the operator accepts it: beforehand by `--yes` (`is_accepted`), or by answering
/// `question`.
pub fn confirm_loss(format: Format, loss: &str, is_accepted: bool, question: &Question<'_>) -> Result<(), Unconfirmed> {
    if is_accepted {
        output::print_remark(format, loss);
        return Ok(());
    }
    let terminal = open_terminal().ok_or_else(|| Unconfirmed::NoTerminal(loss.to_owned()))?;
    output::print_remark(format, loss);
    if question.is_confirmed_by(&prompt(&terminal, question.prompt)?) { Ok(()) } else { Err(Unconfirmed::Declined) }
}

/// Prints `text`, and returns the line that is then typed at `terminal`.
///
/// Ctrl-C ends the line and is part of it, so it never confirms. As a signal it would be ignored, because a command's
/// handler for SIGINT runs on the thread that this read blocks.
fn prompt(mut terminal: &File, text: &str) -> io::Result<String> {
    let usual = tcgetattr(terminal)?;
    let mut asking = usual.clone();
    asking.special_codes[SpecialCodeIndex::VEOL] = std::mem::take(&mut asking.special_codes[SpecialCodeIndex::VINTR]);
    tcsetattr(terminal, OptionalActions::Flush, &asking)?; // Also discards input typed before the prompt.
    let mut line = [0; LINE_BYTES_MAX];
    let read = write!(io::stderr(), "{text} ").and_then(|()| terminal.read(&mut line));
    tcsetattr(terminal, OptionalActions::Now, &usual)?;
    Ok(String::from_utf8_lossy(&line[..read?]).into_owned())
}

/// Opens the controlling terminal, if the process runs in its foreground and standard error shows prompts there.
/// Standard input may be a file or a pipe, as with the statements of `sql`.
pub(crate) fn open_terminal() -> Option<File> {
    let terminal = File::open("/dev/tty").ok().filter(|_| io::stderr().is_terminal())?;
    (tcgetpgrp(&terminal).ok()? == rustix::process::getpgrp()).then_some(terminal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listed_answer_confirms() {
        let confirming = |question: &Question<'_>| {
            let typed = ["", "\n", "y\n", " YES \n", "no\n", "n1\n", "N1\n", "n2\n"];
            typed.into_iter().filter(|typed| question.is_confirmed_by(typed)).collect::<Vec<_>>()
        };
        assert_eq!(confirming(&Question::GO_ON), ["y\n", " YES \n"]);
        assert_eq!(confirming(&Question { prompt: "", answers: &["n1", "ab"], ignores_case: false }), ["n1\n"]);
    }
}
