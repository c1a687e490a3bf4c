//! `chat`: the command-line client of the replicated chat server.
//!
//! `args` defines the command line, `commands` executes single commands, and `talk` is the interactive mode. `account`
//! sends requests for a login, which `state` saves between commands. `feed` follows the changes of the chat.
//! `files` sends and saves files. `output` prints, and `failure` chooses the exit code.
//!
//! This is a library only so that benchmarks can run its users in their own process, through [`headless`].

mod account;
mod args;
mod commands;
mod conversation;
mod description;
mod device;
mod failure;
mod feed;
mod files;
mod forms;
pub mod headless;
mod inbox;
mod interrupt;
mod keys;
mod lines;
mod login;
mod output;
mod password;
mod state;
mod talk;
mod vote;

use std::{env, process::ExitCode};

use replicator_terminal::{Format, wants_json};

use crate::args::Cli;

/// Runs the command line of this process, and returns its exit code.
pub fn run() -> ExitCode {
    let Cli { global, command } = match Cli::read() {
        Ok(cli) => cli,
        Err(error) => {
            if error.use_stderr() && wants_json(env::args_os().skip(1)) {
                let message = error.to_string();
                let message = message.trim().trim_start_matches("error: ");
                return failure::report(&failure::usage(message), Format::Json, None);
            }
            let _ = error.print(); // If the output is closed, nobody needs the message.
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    let format = global.output;
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return failure::report(&anyhow::Error::new(error).context("cannot start"), format, None),
    };
    let done = runtime.block_on(async {
        match command {
            Some(command) => commands::run(&global, command).await,
            None => talk::talk(&global).await,
        }
    });
    // Dropping the runtime would wait for a read of standard input, which may never end.
    runtime.shutdown_background();
    let voted = global.votes.report(format).map(ExitCode::from);
    match done {
        Ok(()) => voted.unwrap_or(ExitCode::SUCCESS),
        Err(error) => {
            let failed = failure::report(&error, format, global.votes.json());
            voted.unwrap_or(failed)
        }
    }
}
