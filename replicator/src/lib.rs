//! The command line of `replicator`.
//!
//! Commands print tables, or JSON with `-o json`. Exit codes: 0 success, 1 failure, 2 wrong usage, 3 diverging replicas
//! or runs, or corrupt data.

mod help;
mod licenses;

use std::{
    env,
    ffi::{OsStr, OsString},
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{
    CommandFactory as _, FromArgMatches as _, Parser, Subcommand,
    error::{ContextKind, ContextValue, ErrorKind},
};
use replicator_cli::{Failure, code_cache, failure, interface};
use replicator_environment::{Environment, build_main_runtime};
use replicator_terminal::with_plain_variables;

/// Version, commit time and commit of this program, such as `0.6.0-20260102030405-3ba8a200`. Only the version if it was
/// built without git.
const BUILD: &str = env!("REPLICATOR_BUILD");

/// Keeps a wasm state machine identical on several computers
#[derive(Debug, Parser)]
#[command(version = BUILD, propagate_version = true, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Develop(replicator_dev::Command),
    /// Measure the throughput and latency of your module or cluster
    #[command(display_order = 100)]
    Bench(Box<replicator_bench::BenchArgs>),
    /// Run the tests of a service in TypeScript, without a cluster
    Test(replicator_cli::module::test::TestArgs),
    #[command(flatten)]
    Operate(replicator_cli::Command),
    /// Show a cluster and its data in a browser, and change them there
    Console(replicator_console::ConsoleArgs),
    /// Write a manual page for each command into a folder
    #[command(hide = true)]
    Manual {
        /// The folder, which is created if necessary
        dir: PathBuf,
    },
    /// Print the licence notices of this program, or of a module
    Licenses(licenses::LicensesArgs),
    /// Print a completion script for a shell
    #[command(display_order = 200)]
    Completions {
        /// Shell for which the script is written
        shell: clap_complete::Shell,
    },
}

/// Runs the program. `environment` provides a node's clock, entropy and network.
pub fn main(environment: Environment) -> ExitCode {
    let environment = Environment { build: BUILD, ..environment };
    let as_json = failure::wants_json(env::args_os().skip(1));
    let cli = match parse(env::args_os().collect(), |name| env::var_os(name)) {
        Ok(cli) => cli,
        Err(error) => {
            let exit_code = failure::report_usage_error(&error, as_json);
            if error.kind() == ErrorKind::DisplayHelp
                && let Ok(runtime) = build_main_runtime()
            {
                let arguments = env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned());
                runtime.block_on(interface::add_method_help(arguments));
            }
            return exit_code;
        }
    };
    let runtime = match build_main_runtime() {
        Ok(runtime) => runtime,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "error: can't start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let is_node = matches!(cli.command, Command::Operate(replicator_cli::Command::Node(_)));
    code_cache::install(is_node);
    let done = runtime.block_on(async {
        match cli.command {
            Command::Develop(command) => command.run().await,
            Command::Bench(args) => replicator_bench::run(*args).await,
            Command::Test(args) => replicator_cli::module::test::run(&args),
            Command::Operate(command) => command.run(environment).await,
            Command::Console(args) => replicator_console::run(args).await,
            Command::Completions { shell } => completions(shell),
            Command::Licenses(args) => licenses::run(&args),
            Command::Manual { dir } => manual(&dir),
        }
    });
    // Don't wait for background tasks: everything acknowledged is on disk.
    runtime.shutdown_background();
    // Flushing the remaining output may fail, for example on a full disk.
    match done.and_then(|()| Ok(std::io::stdout().flush()?)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(as_json),
    }
}

/// Parses a command line. `variable` returns the value of an environment variable.
fn parse(line: Vec<OsString>, variable: fn(&OsStr) -> Option<OsString>) -> Result<Cli, clap::Error> {
    let mut command = with_plain_variables(help::with_groups(Cli::command()), variable);
    let found = command.try_get_matches_from_mut(&line);
    let parsed = found.and_then(|found| Cli::from_arg_matches(&found).map_err(|error| error.format(&mut command)));
    parsed.map_err(|mut error| {
        let is_endpoints = |word: &str| word.starts_with("--endpoints");
        if let Some(ContextValue::Strings(missing)) = error.get(ContextKind::InvalidArg)
            && error.kind() == ErrorKind::MissingRequiredArgument
            && missing.iter().any(|flag| is_endpoints(flag))
            && line.iter().any(|word| is_endpoints(&word.to_string_lossy()))
        {
            let tip = "flags of this program stand before the method: replicator call --endpoints … add --name a";
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        }
        error
    })
}

/// Prints the completion script for a shell.
fn completions(shell: clap_complete::Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "replicator", &mut script);
    Ok(std::io::stdout().write_all(&script)?)
}

fn manual(dir: &Path) -> Result<(), Failure> {
    fs::create_dir_all(dir)?;
    Ok(clap_mangen::generate_to(Cli::command().disable_help_subcommand(true), dir)?)
}

#[cfg(test)]
mod manual_tests;
#[cfg(test)]
mod reference_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completions_exist_for_every_shell() {
        use clap::ValueEnum as _;
        for shell in clap_complete::Shell::value_variants() {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Cli::command(), "replicator", &mut script);
            let script = String::from_utf8(script).unwrap();
            assert!(script.contains("status") && script.contains("endpoints"), "{shell}: {script}");
        }
    }

    #[test]
    fn commands_and_flags_of_the_laboratory_are_usage_errors() {
        for line in ["replicator torture", "replicator bench tables", "replicator bench --against etcd"] {
            let error = parse(line.split(' ').map(OsString::from).collect(), |_| None).unwrap_err();
            assert_eq!(error.exit_code(), 2, "{line}: {error}");
        }
    }

    #[test]
    fn misplaced_endpoints_flag_names_the_right_place() {
        let told = |line: &str| {
            let line = line.split(' ').map(OsString::from).collect();
            parse(line, |_| Some(OsString::new())).unwrap_err().to_string()
        };
        let tip = "stand before the method";
        assert!(told("replicator call add --name a --endpoints n1:7101").contains(tip));
        for line in ["replicator call add --name a", "replicator call --endpoints n1:7101"] {
            assert!(!told(line).contains(tip), "{line}");
        }
    }
}
