//! `replicator node`: runs one node until it is told to stop or can't continue.

mod authentication;

use std::{
    io::{self, IsTerminal},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use anyhow::Context as _;
use clap::Args;
use replicator_environment::{EndsOnPanic, Environment};
use replicator_node::{
    Node, NodeCondition,
    config::{LogFormat, NodeConfig, NodeFlags},
    set_folder_aside,
};
use replicator_replication::majority::RAFT_LOG_FILTER;
use replicator_server::RunningServers;
use replicator_storage::restrict_umask;
use rustix::process::Signal;
use sd_notify::NotifyState;
use tokio::{
    io::AsyncReadExt,
    signal::unix::{SignalKind, signal},
};
use tracing_subscriber::filter::LevelFilter;

use super::{
    Failure,
    log_writer::LogWriter,
    output::{self, Format},
};

/// Environment variable for fault injection: the path of a file with the node's clock offset in seconds.
pub const CLOCK_AHEAD: &str = "REPLICATOR_CLOCK_AHEAD";

/// Environment variable for fault injection: the path of a file with the delay of each fsync in milliseconds.
pub const FLUSH_DELAY: &str = "REPLICATOR_FLUSH_DELAY";

#[derive(Debug, Args)]
#[command(after_help = settings())]
pub struct NodeArgs {
    #[command(flatten)]
    flags: NodeFlags,
    /// Stop when standard input ends, because the parent process has ended
    #[arg(long, hide = true)]
    exit_with_stdin: bool,
    /// A file with the number of seconds by which this node's wall clock is ahead, for `torture`
    #[arg(long, hide = true, env = CLOCK_AHEAD, requires = "exit_with_stdin")]
    clock_ahead: Option<PathBuf>,
    /// A file with the number of milliseconds by which each flush to the disk is delayed, for `torture`
    #[arg(long, hide = true, env = FLUSH_DELAY, requires = "exit_with_stdin")]
    flush_delay: Option<PathBuf>,
}

/// The documentation of the configuration file. `replicator node --help` shows its tables.
const SETTINGS: &str = include_str!("../../../../docs/reference/configuration.md");

/// Formats all keys of the configuration file.
fn settings() -> String {
    let mut text = "The file, TOML:\n".to_owned();
    for line in SETTINGS.lines() {
        if let Some(table) = line.strip_prefix("## ").filter(|title| title.starts_with('`')) {
            text += &format!("\n  {}\n", table.replace('`', ""));
        }
        if let [_, key, default, meaning, _] = line.split('|').collect::<Vec<_>>()[..]
            && key.starts_with(" `")
        {
            let [key, default, meaning] = [key, default, meaning].map(plain_text);
            text += &format!("  {key:<23} {default:<28} {meaning}\n");
        }
    }
    text + "\nA new node is blank: it waits for `replicator init`, or for a cluster to let it in."
}

/// Removes the backticks from a cell of a Markdown table, and replaces each link by its text.
fn plain_text(cell: &str) -> String {
    let mut text = cell.trim().replace('`', "");
    while let Some(middle) = text.find("](")
        && let Some((start, len)) = text[..middle].rfind('[').zip(text[middle..].find(')'))
    {
        text.replace_range(middle..=middle + len, "");
        text.remove(start);
    }
    text
}

pub(super) async fn run(args: NodeArgs, witness: bool, mut environment: Environment) -> Result<(), Failure> {
    if let Some(file) = args.clock_ahead {
        environment = environment.with_clock_ahead(file);
    }
    if let Some(file) = args.flush_delay {
        replicator_storage::delay_flushes(file);
    }
    if args.exit_with_stdin {
        // `torture` suspends nodes with SIGSTOP. If the parent process dies meanwhile, SIGCONT resumes this one, so
        // that it notices the end of its standard input.
        rustix::process::set_parent_process_death_signal(Some(Signal::CONT))
            .context("can't ask to be woken when the parent process dies")?;
    }
    let mut config = NodeConfig::load(&args.flags, witness).map_err(|error| Failure::Usage(error.to_string()))?;
    log_to_stderr(&config.log, config.log_format)?;
    let _ends_on_panic = EndsOnPanic::begin();
    restrict_umask();
    config.log_durations();
    if cfg!(debug_assertions) {
        tracing::warn!("this program is unoptimised, and several times slower than the one that `make` builds");
    }
    match &config.tls {
        Some(path) => environment = environment.with_tls(Arc::new(authentication::read_certificates(&config, path)?)),
        None => config.access.operator_secret = Some(authentication::prepare_without_tls(&config).await?),
    }
    if let Err(error) = replicator_environment::raise_files_max() {
        tracing::warn!(%error, "can't raise this process's limit on open files, so it accepts fewer clients");
    }
    let listen = |kind| signal(kind).context("can't listen for signals");
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    // Ignore SIGHUP and SIGXFSZ, which would kill the process. A closed terminal is no reason to stop, and the node
    // treats the file size limit like a full disk.
    let _taken = [SignalKind::hangup(), SignalKind::from_raw(Signal::XFSZ.as_raw())].map(listen);
    let stdin = stdin_ended();
    tokio::pin!(stdin);
    let build = environment.build;
    let starting = async {
        if args.flags.rejoin {
            match set_folder_aside(&config, &environment).await? {
                Some(aside) => tracing::warn!(to = %aside.display(), "moved the data directory's content aside"),
                None => tracing::info!("nothing to move aside: the data directory is empty"),
            }
        }
        replicator_server::start(config, environment).await
    };
    // Handle signals during startup too, which blocks while the peers are unreachable if they must approve `--rejoin`
    // or repair a corrupt log.
    let node = tokio::select! {
        started = starting => started?,
        _ = interrupt.recv() => return Ok(()),
        _ = terminate.recv() => return Ok(()),
        () = &mut stdin, if args.exit_with_stdin => return Ok(()),
    };
    let served = replicator_server::serve(node.clone()).await?;
    tracing::info!(clients = served.client_address, peers = served.peer_address, version = build, "serving");

    warn_of_loopback(node.config(), &served);
    tokio::spawn(notify_ready(node.clone()));
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
        () = &mut stdin, if args.exit_with_stdin => return Ok(()), // No other node is left to take over.
        // The first storage error ends the process: after a failed fsync nothing can be trusted.
        failed = node.failed() => {
            let reason = anyhow::anyhow!("{failed}");
            return Err(if failed.is_damage() { Failure::Damage(reason) } else { Failure::Failed(reason) });
        }
    }
    tracing::info!("stopping");
    let _ = sd_notify::notify(&[NotifyState::Stopping]);
    tokio::select! {
        () = node.hand_over_and_leave() => {}
        // A second signal stops the node immediately.
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}

/// Warns if a configured host name resolves to a loopback address, so that other computers can't reach the node.
fn warn_of_loopback(config: &NodeConfig, served: &RunningServers) {
    let clients = (&config.client_address, &config.client_listen_address, &served.client_address);
    let peers = (&config.peer_address, &config.peer_listen_address, &served.peer_address);
    for (whom, (reached, listening, bound)) in [("client", clients), ("peer", peers)] {
        let address = listening.as_ref().unwrap_or(reached);
        if address.leads_only_here(bound) {
            let port = bound.rsplit_once(':').map_or("", |(_, port)| port);
            tracing::warn!(
                "{address} leads to {bound} on this computer, so no other computer reaches this node there: /etc/hosts gives the computer's own name \
                 that address. Set {whom}_listen_address = \"0.0.0.0:{port}\""
            );
        }
    }
}

/// Notifies systemd when the node is ready. A node without a cluster counts as ready, since it waits for an operator.
async fn notify_ready(node: Arc<Node>) {
    let mut health = node.health.subscribe();
    while !node.is_ready() && node.status().condition != NodeCondition::Blank {
        let _ = tokio::time::timeout(Duration::from_secs(1), health.changed()).await;
    }
    let _ = sd_notify::notify(&[NotifyState::Ready]); // Usually there is no systemd, so ignore errors.
}

async fn stdin_ended() {
    let mut byte = [0];
    while !matches!(tokio::io::stdin().read(&mut byte).await, Ok(0) | Err(_)) {}
}

/// Returns the first bare word of the log filter `levels`, if none of its bare words is a log level. `tracing` would
/// treat a misspelled level as a target, and disable all other messages.
fn misspelled_level(levels: &str) -> Option<&str> {
    let mut words = levels.split(',').map(str::trim).filter(|part| !part.contains(['=', '[']));
    let is_level = |word: &str| word.parse::<LevelFilter>().is_ok();
    words.clone().next().filter(|_| !words.any(is_level))
}

fn log_to_stderr(levels: &str, format: LogFormat) -> Result<(), Failure> {
    if let Some(word) = misspelled_level(levels) {
        let told = format!(
            "log = {levels:?}: {word:?} is no level (error, warn, info, debug, trace, off), so only a module of this name logs anything"
        );
        output::print_remark(if matches!(format, LogFormat::Json) { Format::Json } else { Format::Table }, &told);
    }
    let levels = if levels.contains(['=', ',']) { levels.to_owned() } else { format!("{levels},{RAFT_LOG_FILTER}") };
    let filter = tracing_subscriber::EnvFilter::try_new(&levels)
        .map_err(|error| Failure::Usage(format!("log = {levels:?}: {error}; try info, or info,replicator=debug")))?;
    let colour = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(LogWriter::new(colour))
        // `tracing` would print its own errors to standard error, and panic if standard error is what has failed.
        .log_internal_errors(false)
        .with_ansi(colour)
        .with_target(false);
    match format {
        LogFormat::Text => subscriber.init(),
        LogFormat::Json => subscriber.json().flatten_event(true).init(),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_has_the_settings_without_markdown() {
        assert_eq!(
            plain_text(" needs `[tls]`, or [a proxy](a.md#b) (see [c](c.md)) "),
            "needs [tls], or a proxy (see c)"
        );
        let help = settings();
        assert!(help.contains("prefer_primary") && !help.contains("](") && !help.contains(".md#"), "{help}");
    }

    #[test]
    fn misspelt_log_level_is_detected() {
        for levels in ["info", "WARN", "off", "info,replicator=debug", "replicator=debug, info", "hyper,info"] {
            assert_eq!(misspelled_level(levels), None, "{levels}");
        }
        for levels in ["warning", "warning,replicator=debug"] {
            assert_eq!(misspelled_level(levels), Some("warning"), "{levels}");
        }
    }
}
