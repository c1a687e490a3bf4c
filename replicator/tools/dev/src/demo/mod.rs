//! `replicator demo`: runs a local cluster of real processes, interactively or from a script.

mod chain_story;
mod faults;
mod load;
mod story;
mod swap;
mod talk;

use std::{
    cell::Cell,
    fmt::Display,
    fs,
    path::{Path, PathBuf},
};

use anstyle::AnsiColor;
use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use replicator_cli::{
    Failure, app_config,
    init::{self, LimitFlags},
    interface::{self, Interface, Kind},
    module::{Page, nodes::word, quoted, upload},
    output::{self, Format},
    run_until_signal, status,
};
use replicator_cluster::Cluster;
use replicator_console::{Console, ConsoleSettings, FaultCall};
use replicator_terminal::read_text;
use tokio::sync::mpsc;

use self::{
    faults::FaultControl,
    talk::{Chat, GUEST, PEOPLE},
};
use crate::{
    cluster_layout::ModeFlags,
    local_cluster::{self, ClusterRunResult, bundled_module, survey, temporary_dir},
    node_settings,
};

#[derive(Debug, Args)]
pub struct DemoArgs {
    #[command(flatten)]
    mode: ModeFlags,
    /// Number of replicas: 1, 3 or 5 in majority mode
    #[arg(long, default_value_t = 3, value_name = "N")]
    nodes: usize,
    /// Run a scripted demo, and exit with 0 only if every step succeeds
    #[arg(long, conflicts_with = "app_config")]
    script: bool,
    /// Keep the nodes running after the script, so that its conversation can go on in a browser
    #[arg(long, requires = "script")]
    stay: bool,
    /// The module to run, instead of the chat application
    #[arg(long, value_name = "FILE.wasm", conflicts_with = "script")]
    module: Option<PathBuf>,
    /// Keep the nodes' data in this folder, and reuse existing data. Default: a temporary folder, which is removed at
    /// the end
    #[arg(long, value_name = "DIR", conflicts_with = "script")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
}

/// Settings of a new cluster, in addition to its module.
#[derive(Debug, Clone, Args)]
pub(crate) struct Settings {
    /// The application's configuration, which is passed to the module
    #[arg(long, value_name = "FILE")]
    pub(crate) app_config: Option<PathBuf>,
    /// More settings for the configuration of each node, such as [[fetch_host]]
    #[arg(long, value_name = "FILE")]
    node_config: Option<PathBuf>,
    #[command(flatten)]
    limits: LimitFlags,
}

impl Settings {
    /// Returns the text of `--node-config`.
    pub(crate) fn node_config(&self) -> anyhow::Result<String> {
        let Some(file) = &self.node_config else { return Ok(String::new()) };
        read_text(file).with_context(|| format!("can't read {}", file.display()))
    }

    /// Validates `--node-config`. On failure, removes the cluster's directory if `is_temporary`.
    pub(crate) fn check_node_config(&self, cluster: &Cluster, is_temporary: bool) -> anyhow::Result<()> {
        let checked = self.node_config.as_ref().map_or(Ok(()), |file| node_settings::check(cluster, file));
        if checked.is_err() && is_temporary {
            let _ = fs::remove_dir_all(cluster.dir());
        }
        checked
    }

    /// Reads `--app-config`, in the encoding that is passed to `module`.
    pub(crate) fn app_config(&self, module: &[u8]) -> anyhow::Result<Bytes> {
        app_config::read(self.app_config.as_deref(), module, Format::Table)
    }

    /// Initializes a new cluster on the running nodes, unless their data directories already hold one.
    pub(crate) async fn found_running(&self, cluster: &Cluster, module: &Bytes) -> anyhow::Result<()> {
        local_cluster::found_running(cluster, module, self.app_config(module)?, self.limits.clone().into()).await
    }
}

pub(crate) async fn run(args: DemoArgs) -> Result<(), Failure> {
    let module = match &args.module {
        Some(file) => {
            init::read_module(file, Format::Table).map_err(|error| Failure::Usage(format!("{error:#}")))?.into()
        }
        None => bundled_module("chat")?,
    };
    // Don't use TLS if the module has a web page: a browser would need a certificate to open it.
    let is_for_browsers = (args.stay || !args.script) && matches!(Page::of(&module), Ok(Some(_)));
    let layout = args.mode.layout(args.nodes)?.with_tls(!is_for_browsers);
    if args.script && args.nodes < 3 {
        return Err(Failure::Usage("--script kills nodes and goes on, so it needs at least --nodes 3".into()));
    }
    let dir = args.data_dir.clone().unwrap_or_else(|| temporary_dir(None, "demo"));
    let mut cluster = local_cluster::prepare(&layout, &args.settings.node_config()?, &dir)?;
    args.settings.check_node_config(&cluster, args.data_dir.is_none())?;
    // Skip fault injection with `--data-dir`: proxies get new ports at each start, but persisted data has the old
    // addresses.
    if args.data_dir.is_none() && (args.stay || !args.script) {
        faults::prepare(&mut cluster).await?;
    }
    let is_script_done = Cell::new(false);
    let ClusterRunResult { result, is_interrupted, unexpected_exits } = local_cluster::run_on_cluster(&mut cluster, async |cluster| {
        if !args.script {
            return args.play(cluster, &module).await;
        }
        match layout.is_chain() {
            true => chain_story::play(cluster, &module).await?,
            false => story::play(cluster, &module).await?,
        }
        is_script_done.set(true);
        if !layout.is_chain() {
            let program = quoted(&std::env::current_exe()?);
            print_line(format_args!("\nThe same with a chain, which survives two deaths: {program} demo --script --mode chain"));
        }
        if args.stay {
            print_line(format_args!(
                "\nGo on with this conversation: open {} and log in as {}, with the name as password.\nCtrl-C ends it all.",
                page_url(cluster),
                PEOPLE.join(" or ")
            ));
            run_with_console(cluster, &module, load::RATE).await?;
        }
        Ok(())
    })
    .await;
    match result {
        Err(error) if (args.script && !is_script_done.get()) || !is_interrupted => {
            let error = if unexpected_exits.is_empty() { error } else { error.context(unexpected_exits.join("; ")) };
            let kept = cluster.dir().display();
            Err(error.context(format!("the demo failed; the nodes' folders and logs are kept in {kept}")).into())
        }
        _ => {
            if args.data_dir.is_none() {
                let _ = fs::remove_dir_all(cluster.dir());
            }
            Ok(())
        }
    }
}

impl DemoArgs {
    /// Runs the interactive demo: starts the nodes, prints suggested commands, and keeps the nodes running.
    async fn play(&self, cluster: &mut Cluster, module: &Bytes) -> anyhow::Result<()> {
        cluster.start_all().await?;
        if self.module.is_none() && self.settings.app_config.is_none() {
            let limits = self.settings.limits.clone().into();
            local_cluster::found_running(cluster, module, local_cluster::OPEN_CHAT, limits).await?;
        } else {
            self.settings.found_running(cluster, module).await?;
        }
        print_introduction(cluster, &suggest_kills(cluster)).await?;
        print_page_address(cluster, module);
        if let Some(file) = &self.module
            && cluster.status(0).await?.module_sha256 != upload::hash(module)
        {
            let file = quoted(&std::path::absolute(file)?);
            print_line(format_args!(
                "\nThe nodes go on with the module that they had. To give them the new one:\n\n  replicator module activate {file}\n"
            ));
        }
        // Send a message to the guest, because the web page of an empty chat shows little.
        if self.module.is_none()
            && cluster.tls().is_none()
            && let Ok(chat) = Chat::of(cluster)
            && chat.greet().await.is_ok()
        {
            print_line(format_args!("Log in there as {GUEST}, with the password {GUEST}: a message waits."));
        }
        // Start no background load on a user's module, because its empty requests could have side effects there.
        run_with_console(cluster, module, if self.module.is_none() { load::RATE } else { 0 }).await
    }
}

/// Prints the address of the module's web page, if it has one. With TLS, a browser would need a certificate to open it.
pub(crate) fn print_page_address(cluster: &Cluster, module: &Bytes) {
    if let (Ok(Some(_)), None) = (Page::of(module), cluster.tls()) {
        print_line(format_args!("\nIts web page: {}", page_url(cluster)));
    }
}

fn page_url(cluster: &Cluster) -> String {
    format!("http://{}/", cluster[0].client_address)
}

/// Prints a line. Errors are ignored: if standard output is closed, the nodes must still be stopped properly.
pub(crate) fn print_line(text: impl Display) {
    let _ = output::print_text(text);
}

/// Prints a successful step.
pub(crate) fn step(text: &str) {
    let green = output::paint(AnsiColor::Green);
    print_line(format_args!("{green}✓{green:#} {text}"));
}

/// Prints a fault that was injected into the cluster.
pub(crate) fn print_fault(text: &str) {
    let red = output::paint(AnsiColor::Red);
    print_line(format_args!("{red}✗{red:#} {text}"));
}

/// Suggested commands for the chat module.
const CHAT_SUGGESTIONS: &str = "  chat register alice; chat login alice
  chat register bob; chat login bob
  chat --user bob listen &
  chat --user alice send bob 'Are you there?'
";
/// Suggested commands for modules without a service description.
const CALL_SUGGESTIONS: &str =
    "  replicator call 'REQUEST'     # executed once, whatever dies meanwhile; the bytes are the module's to understand
  replicator query 'REQUEST'    # reads
";

/// Returns suggested commands for a module with a service description.
fn suggest_commands(interface: &Interface, url: &str) -> String {
    let first =
        |kind: Kind| interface.methods.iter().find(|method| method.kind == kind).map(|method| interface.usage(method));
    let [call, query] = [Kind::Request, Kind::Query].map(first);
    let lines = call.map(|usage| format!("  replicator call {usage}\n")).into_iter();
    let lines = lines.chain(query.map(|usage| format!("  replicator query {usage}\n")));
    let help =
        (!interface.methods.is_empty()).then(|| "  replicator call --help        # all that it can do\n".to_owned());
    let paths = interface.routes.iter().flat_map(|routes| &routes.paths);
    lines.chain(help).chain(paths.map(|path| format!("  curl {url}{path}\n"))).collect()
}

/// Formats the shell commands that point another terminal's `PATH` and client variables at this cluster.
fn format_environment(programs: &Path, endpoints: &str, tls: Option<&Path>, is_chat: bool) -> String {
    let export = |name: &str, value: &str| {
        let chat = if is_chat { format!("CHAT_{name}={value} ") } else { String::new() };
        format!("  export {chat}REPLICATOR_{name}={value}\n")
    };
    // Without TLS, unset the TLS variables, which an earlier demo may have left in that terminal.
    let tls = tls.map_or_else(|| "  unset CHAT_TLS REPLICATOR_TLS\n".to_owned(), |tls| export("TLS", &quoted(tls)));
    format!("  export PATH={}:$PATH\n{tls}{}", quoted(programs), export("ENDPOINTS", endpoints))
}

/// Returns help text with a `kill -9` command for each running node.
fn suggest_kills(cluster: &Cluster) -> String {
    let what = match cluster.len() {
        1 => "Kill it; it comes back after five seconds, with everything that it had acknowledged:",
        _ => "Kill any minority of them and go on; each comes back after five seconds:",
    };
    let running = cluster.iter().filter_map(|node| Some((node.pid()?, &node.name)));
    let commands: String = running.map(|(pid, node)| format!("  kill -9 {pid}    # {node}\n")).collect();
    format!("\n{what}\n\n{commands}")
}

/// Prints the status of the nodes, the suggested commands, and `more`.
pub(crate) async fn print_introduction(cluster: &Cluster, more: &str) -> anyhow::Result<()> {
    let nodes = survey(cluster).await;
    status::print(&nodes)?;
    let endpoints = cluster.replica_endpoints().join(",");
    let app =
        nodes.iter().find_map(|node| word(&node.status.as_ref().ok()?.module_description, "app")).unwrap_or_default();
    let methods = interface::fetch_interface(cluster.observer()).await.ok().flatten();
    let suggestions = match methods {
        _ if app == "chat" => CHAT_SUGGESTIONS.to_owned(),
        Some(methods) => suggest_commands(&methods, page_url(cluster).trim_end_matches('/')),
        None => CALL_SUGGESTIONS.to_owned(),
    };
    let programs = std::env::current_exe()?.parent().map(Path::to_owned).unwrap_or_default();
    print_line(format_args!(
        "
{} serve in {}. In other terminals:

{}{suggestions}  replicator status --verify
{more}
Ctrl-C ends it all.",
        output::count(nodes.len(), "node"),
        cluster.dir().display(),
        format_environment(&programs, &endpoints, cluster.tls(), app == "chat"),
    ));
    Ok(())
}

/// Serves the web console with fault injection, and restarts dead nodes, until the user stops the demo. `load` is the
/// initial request rate per second.
async fn run_with_console(cluster: &mut Cluster, module: &Bytes, load: u32) -> anyhow::Result<()> {
    let (control, orders) = FaultControl::new(cluster, load)?;
    print_console_address(cluster, Some(orders)).await?;
    // Upload a second module, so that the user can try a swap in the console. A failed upload is harmless.
    let (client, endpoint, second) =
        (cluster.observer().clone(), cluster[0].client_address.clone(), second_build(module));
    drop(tokio::spawn(async move { local_cluster::upload(&client, &endpoint, second).await }));
    control.run(cluster).await
}

/// Returns `module` with an empty custom section appended, so that the same code has a different hash.
fn second_build(module: &Bytes) -> Bytes {
    const SECTION: &[u8] = b"\0\x07\x06second";
    [&module[..], SECTION].concat().into()
}

/// Starts the web console in a background task, and prints its URL.
pub(crate) async fn print_console_address(
    cluster: &Cluster,
    faults: Option<mpsc::Sender<FaultCall>>,
) -> anyhow::Result<()> {
    let what =
        if faults.is_some() { "see the nodes, and kill them with a button" } else { "see the nodes and the data" };
    let tls = cluster.tls().map(Path::to_owned);
    let settings = ConsoleSettings { endpoints: cluster.endpoints(), tls, faults, page: None };
    let console = Console::start(settings, 0).await?;
    print_line(format_args!("\nThe console, to {what}: {}", console.new_address()?));
    drop(tokio::spawn(async move {
        // The process may exit without dropping this task, so stop the console explicitly to clean up its commands and
        // files.
        let _ = run_until_signal(console.print_next_addresses(Format::Table)).await;
        console.stop().await;
    }));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_build_is_a_valid_module() {
        let module = bundled_module("chat").unwrap();
        let second = second_build(&module);
        assert_ne!(upload::hash(&second), upload::hash(&module));
        assert!(matches!(Page::of(&second), Ok(Some(_))), "its sections can be read");
    }

    #[test]
    fn printed_commands_replace_the_variables_of_an_earlier_demo() {
        let typed = |tls, is_chat| format_environment(Path::new("/my own/bin"), "h:1", tls, is_chat);
        assert_eq!(
            typed(None, false),
            "  export PATH='/my own/bin':$PATH\n  unset CHAT_TLS REPLICATOR_TLS\n  export REPLICATOR_ENDPOINTS=h:1\n"
        );
        let chat = typed(Some(Path::new("/a b")), true);
        assert!(chat.contains("\n  export CHAT_TLS='/a b' REPLICATOR_TLS='/a b'\n"), "{chat}");
        assert!(chat.contains("\n  export CHAT_ENDPOINTS=h:1 REPLICATOR_ENDPOINTS=h:1\n"), "{chat}");
    }
}
