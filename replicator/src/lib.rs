//! The command line of `replicator`.
//!
//! Commands print tables for people, or JSON with `-o json`. Exit codes: 0 success, 1 failure, 2 wrong usage, 3
//! disagreement between replicas or runs, or damage.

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
use replicator_environment::{Environment, build_runtime};
use replicator_terminal::with_plain_variables;
use tokio::runtime::{Builder, Runtime};

/// Version, commit time and commit of this program, such as `0.5.0-20260102030405-3ba8a200`. Only the version if it was
/// built without git.
const BUILD: &str = env!("REPLICATOR_BUILD");

/// Keeps a wasm state machine identical on several machines
#[derive(Debug, Parser)]
#[command(version = BUILD, propagate_version = true, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Play(replicator_laboratory::Command),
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
    /// Print a completion script for a shell
    #[command(display_order = 200)]
    Completions {
        /// Shell for which the script is written
        shell: clap_complete::Shell,
    },
}

/// Runs the program. A node uses `environment` as its interface to the outside world.
#[must_use]
pub fn main(environment: Environment) -> ExitCode {
    let environment = Environment { build: BUILD, ..environment };
    let as_json = failure::wants_json(env::args_os().skip(1));
    let cli = match parse(env::args_os().collect(), |name| env::var_os(name)) {
        Ok(cli) => cli,
        Err(error) => {
            let exit_code = failure::report_usage_error(&error, as_json);
            if error.kind() == ErrorKind::DisplayHelp
                && let Ok(runtime) = runtime()
            {
                runtime.block_on(interface::add_method_help(env::args().skip(1)));
            }
            return exit_code;
        }
    };
    let runtime = match runtime() {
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
            Command::Play(command) => command.run().await,
            Command::Operate(command) => command.run(environment).await,
            Command::Console(args) => replicator_console::run(args).await,
            Command::Completions { shell } => completions(shell),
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
    let mut command = with_plain_variables(Cli::command(), variable);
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

/// Builds the runtime with half of the cores, because replication and the machine have their own threads. A single
/// worker works better without a work-stealing scheduler: tasks that wake up together run before the connection that
/// they write to, which then sends everything at once.
fn runtime() -> std::io::Result<Runtime> {
    let workers = std::thread::available_parallelism().map_or(1, |cores| cores.get() / 2);
    match workers {
        0 | 1 => build_runtime(&mut Builder::new_current_thread()),
        workers => build_runtime(Builder::new_multi_thread().worker_threads(workers)),
    }
}

/// Prints the completion script for a shell.
fn completions(shell: clap_complete::Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "replicator", &mut script);
    Ok(std::io::stdout().write_all(&script)?)
}

/// Writes the manual pages.
fn manual(dir: &Path) -> Result<(), Failure> {
    fs::create_dir_all(dir)?;
    Ok(clap_mangen::generate_to(Cli::command().disable_help_subcommand(true), dir)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completions_exist_for_every_shell() {
        use clap::ValueEnum as _;
        for shell in clap_complete::Shell::value_variants() {
            clap_complete::generate(*shell, &mut Cli::command(), "replicator", &mut Vec::new());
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

    /// Returns everything on a page of the manual that may be a command: lines of code blocks, and text between
    /// backticks.
    fn typed(page: &str) -> Vec<String> {
        let mut typed = Vec::new();
        for (at, part) in page.split("```").enumerate() {
            match at % 2 {
                0 => typed.extend(part.split('`').skip(1).step_by(2).map(str::to_owned)),
                _ => typed.extend(part.lines().map(|line| line.trim_start_matches("$ ").to_owned())),
            }
        }
        typed
    }

    fn pages(folder: &Path, found: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(folder).expect("the manual is beside the program") {
            let path = entry.expect("a folder can be read").path();
            match path.is_dir() {
                true => pages(&path, found),
                false => found.extend(Some(path).filter(|path| path.extension().is_some_and(|ending| ending == "md"))),
            }
        }
    }

    #[test]
    fn every_command_in_the_manual_exists() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut found = vec![root.join("README.md")];
        pages(&root.join("docs"), &mut found);
        let (mut tried, mut unknown) = (0, Vec::new());
        for page in found {
            let text = fs::read_to_string(&page).expect("a page is text");
            for line in typed(&text) {
                let Some(words) = shlex::split(&line.replace("; ", " ; ")) else { continue };
                for command in words.split(|word| ["|", "||", "&&", "&", ";"].contains(&word.as_str())) {
                    if command.len() < 2 || command[0] != "replicator" {
                        continue;
                    }
                    tried += 1;
                    let Err(error) = Cli::try_parse_from(command) else { continue };
                    // Accept incomplete commands: `--endpoints` may come from the environment, and … or N stands for a
                    // value.
                    let is_known = match error.kind() {
                        ErrorKind::MissingRequiredArgument
                        | ErrorKind::DisplayHelp
                        | ErrorKind::DisplayVersion
                        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => true,
                        ErrorKind::ValueValidation | ErrorKind::InvalidValue => {
                            [" …", " N"].iter().any(|value| line.contains(value))
                        }
                        _ => false,
                    };
                    if !is_known {
                        unknown.push(format!("{}: {line}\n{error}", page.display()));
                    }
                }
            }
        }
        assert!(unknown.is_empty(), "{}", unknown.join("\n"));
        assert!(tried > 100, "only {tried} commands were found");
    }
}
