//! Asks the operator before a command loses data. No answer means no.

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, IsTerminal as _, Write as _},
};

use rustix::termios::{QueueSelector, tcflush, tcgetpgrp};

use crate::output::{self, Format};

/// Why a command stops before a loss.
#[derive(Debug, thiserror::Error)]
pub enum Unconfirmed {
    /// Nobody could be asked about the loss that the text describes.
    #[error(
        "{0}\nThere is no terminal at which to ask, so this isn't done. To accept the loss, run the command with --yes"
    )]
    NoTerminal(String),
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
    let _ = tcflush(&terminal, QueueSelector::IFlush); // Discard input typed before the prompt.
    write!(io::stderr(), "{} ", question.prompt)?;
    let mut typed = String::new();
    BufReader::new(terminal).read_line(&mut typed)?;
    if question.is_confirmed_by(&typed) { Ok(()) } else { Err(Unconfirmed::Declined) }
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
