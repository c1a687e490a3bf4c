//! Asks the operator before a command loses data. No answer means no.

use std::io::{self, IsTerminal as _, Write as _};

use rustix::termios::{QueueSelector, tcflush, tcgetpgrp};

use crate::output::{self, Format};

/// Why a command stops before a loss.
#[derive(Debug, thiserror::Error)]
pub enum Unconfirmed {
    /// Nobody could be asked about the loss that the text describes.
    #[error("{0}\nThere is no terminal at which to ask, so this isn't done. --yes accepts the loss")]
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
    if !is_accepted && !can_ask() {
        return Err(Unconfirmed::NoTerminal(loss.to_owned()));
    }
    output::print_remark(format, loss);
    if is_accepted {
        return Ok(());
    }
    let _ = tcflush(io::stdin(), QueueSelector::IFlush); // Discard input typed before the prompt.
    write!(io::stderr(), "{} ", question.prompt)?;
    let mut typed = String::new();
    io::stdin().read_line(&mut typed)?;
    if question.is_confirmed_by(&typed) { Ok(()) } else { Err(Unconfirmed::Declined) }
}

/// Whether the process runs in the foreground of a terminal that shows its prompts.
pub(crate) fn can_ask() -> bool {
    tcgetpgrp(io::stdin()).is_ok_and(|group| group == rustix::process::getpgrp()) && io::stderr().is_terminal()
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
