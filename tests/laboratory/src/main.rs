//! The laboratory: tortures clusters, runs the project's benchmarks, and compares replicator with other systems.
//!
//! Its nodes are processes of the `replicator` program in the same directory, and its modules are those of
//! `make modules`. The exit codes are those of `replicator`.

#![warn(clippy::print_stdout, clippy::print_stderr, reason = "they panic if the output is closed")]

mod bench;
mod gap;
mod nodes;
mod torture;

use std::{
    env,
    io::{self, Write as _},
    process::ExitCode,
};

use clap::Parser;
use replicator_cli::{Failure, code_cache, failure};
use replicator_environment::build_main_runtime;

/// The allocator of `replicator`, so that a load costs the same CPU time as in `replicator bench`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Tortures and measures clusters of the `replicator` that is beside this program
#[derive(Debug, Parser)]
enum Command {
    /// Kill and stop nodes under load, and account for every request afterwards
    Torture(torture::TortureArgs),
    #[command(flatten)]
    Measure(bench::Benchmark),
}

fn main() -> ExitCode {
    let as_json = failure::wants_json(env::args_os().skip(1));
    match Command::try_parse().map(run) {
        Ok(Ok(())) => ExitCode::SUCCESS,
        Ok(Err(failure)) => failure.report(as_json),
        Err(error) => failure::report_usage_error(&error, as_json),
    }
}

fn run(command: Command) -> Result<(), Failure> {
    code_cache::install(false);
    let runtime = build_main_runtime()?;
    let done = runtime.block_on(async {
        match command {
            Command::Torture(args) => torture::run(args).await,
            Command::Measure(benchmark) => benchmark.run().await,
        }
    });
    runtime.shutdown_background();
    done?;
    Ok(io::stdout().flush()?)
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;

    #[test]
    fn every_command_in_the_manual_exists() {
        let pages = [
            include_str!("../../../docs/internals/performance.md"),
            include_str!("../../../docs/internals/testing.md"),
        ];
        let typed = pages.into_iter().flat_map(|page| page.split(['\n', '`', '#']));
        let commands: Vec<_> = typed.filter(|text| text.starts_with("laboratory ")).collect();
        assert!(commands.len() > 10, "only {commands:?} were found");
        for command in commands {
            if let Err(error) = Command::try_parse_from(command.split_whitespace()) {
                assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{command}: {error}");
            }
        }
    }
}
