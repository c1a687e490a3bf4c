//! Gives a command a moment to finish its work after Ctrl-C, SIGTERM, or the closing of its terminal.
//!
//! The process still ends by that signal, so that a shell's loop stops, and systemd reports no failure.

use std::{
    io::{self, IsTerminal as _},
    time::Duration,
};

use anyhow::{Context as _, Result};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::watch,
};

/// How long the process may go on after the signal.
pub(crate) const GRACE: Duration = Duration::from_secs(2);

/// The signal that has asked the process to end, if one has come.
pub(crate) struct Interrupt(watch::Receiver<Option<SignalKind>>);

impl Interrupt {
    /// Installs the signal handlers, for the rest of the process's life.
    pub(crate) fn catch() -> Result<Self> {
        let handle = |kind| signal(kind).context("cannot handle signals");
        let (mut interrupt, mut terminate) = (handle(SignalKind::interrupt())?, handle(SignalKind::terminate())?);
        // A handler would undo `nohup`, which ignores SIGHUP, and leaves no output at the terminal.
        let mut hangup = io::stderr().is_terminal().then(|| handle(SignalKind::hangup())).transpose()?;
        let (sender, caught) = watch::channel(None);
        // A task of its own, as the command may be blocked by its output.
        tokio::spawn(async move {
            let kind = tokio::select! {
                _ = interrupt.recv() => SignalKind::interrupt(),
                _ = terminate.recv() => SignalKind::terminate(),
                Some(()) = async { hangup.as_mut()?.recv().await } => SignalKind::hangup(),
            };
            sender.send_replace(Some(kind));
            tokio::time::sleep(GRACE).await;
            end_by(kind);
        });
        Ok(Self(caught))
    }

    /// Waits for the signal.
    pub(crate) async fn wait(&mut self) {
        self.0.wait_for(Option::is_some).await.expect("the task keeps the sender until it has sent");
    }

    /// Ends the process if the signal has come.
    pub(crate) fn obey(self) {
        self.0.borrow().into_iter().for_each(end_by);
    }
}

fn end_by(kind: SignalKind) {
    signal_hook::low_level::emulate_default_handler(kind.as_raw_value()).expect("the signal is a standard one");
}
