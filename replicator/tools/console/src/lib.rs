//! The console: a web page that shows and changes a cluster. It is served on the operator's own machine, by `replicator
//! console` and by `replicator demo` and `dev`.
//!
//! The page runs commands of `replicator`, and shows what they print with `-o json`. So the page shows the same figures
//! as the command line, and its changes pass the same checks. The commands use the operator's certificate, which the
//! browser never sees.
//!
//! # The interface for the page
//!
//! The page has the address `http://127.0.0.1:PORT/SESSION/`. All paths are relative to that:
//!
//! - `POST api/run` with `{"command": ["member", "transfer", "n2"]}` runs a command. Only those in [`commands`] are
//!   allowed. The answer is a stream of lines, each a JSON object: `{"output": …}` for each document that the command
//!   prints, `{"note": {"message": …}}`, `{"error": {"message": …, "reason": …}}`, and at the end `{"exit_code": 0}`. If
//!   the page cancels the request, the command ends. A request with an `id` runs only once, and a repetition gets the
//!   status 410.
//! - `PUT api/files/NAME` stores a file for a command such as `module upload NAME`. `GET api/files/NAME` returns and
//!   removes a file that a command such as `snapshot save NAME` has written.
//! - `POST api/state` exports the module's state, and returns its collections. `POST api/rows` returns a page of one
//!   of them. [`tables`] has the requests.
//! - `GET api/console` returns `{"faults": null}`. In a demo, `faults` are the present [`Faults`].
//! - `POST api/faults` with a [`FaultOrder`] changes the faults of a demo, and returns the new [`Faults`].

mod access;
mod command_output;
mod commands;
mod faults;
mod files;
mod page;
mod server;
mod tables;

use std::{
    env,
    io::IsTerminal as _,
    net::Ipv4Addr,
    path::PathBuf,
    process::{Command, Stdio},
    sync::Arc,
};

use anyhow::Context as _;
use clap::Args;
use replicator_cli::{
    ClusterArgs, Failure,
    output::{self, Format},
    run_until_signal,
};
use serde_json::json;
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
    task::JoinHandle,
};

pub use self::faults::{FaultCall, FaultOrder, Faults, NodeFaults};
use self::{access::Access, server::Served};

#[derive(Debug, Args)]
#[command(
    after_help = "The page is served on this computer only, to the browser that opens the printed address first. It uses your certificate, which
the browser never sees, and can do what these commands can do: status, metrics, member, module, snapshot, limits, call, query, listen,
logout, fetches, log, replay, sql and export. Ctrl-C ends it.

To use it from another computer, forward the port:
  ssh -t -L 7100:127.0.0.1:7100 HOST replicator console --port 7100"
)]
pub struct ConsoleArgs {
    /// The port of the page. Default: any free port
    #[arg(long, value_name = "PORT", default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Don't open a browser
    #[arg(long)]
    no_browser: bool,
    /// Serve the page's files from this folder, while you develop the page
    #[arg(long, hide = true, value_name = "DIR")]
    page: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The cluster that a console shows.
#[derive(Debug, Clone)]
pub struct ConsoleSettings {
    /// Client addresses of one or more nodes.
    pub endpoints: Vec<String>,
    /// Path of the operator's certificate, if the nodes require one.
    pub tls: Option<PathBuf>,
    /// The channel for injecting faults, if this is a demo cluster.
    pub faults: Option<mpsc::Sender<FaultCall>>,
    /// A directory to serve the page's files from. `None` serves the files embedded in the binary.
    pub page: Option<PathBuf>,
}

/// A running console server. It stops soon after this handle is dropped.
#[derive(Debug)]
pub struct Console {
    access: Arc<Access>,
    serving: JoinHandle<()>,
    /// The server stops when this is dropped.
    _running: oneshot::Sender<()>,
}

impl Console {
    /// Serves the page at this port of 127.0.0.1. 0 stands for any free port.
    pub async fn start(settings: ConsoleSettings, port: u16) -> anyhow::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener.with_context(|| format!("can't listen on port {port} of 127.0.0.1"))?;
        let access = Arc::new(Access::new(listener.local_addr()?));
        let served = Served::new(settings, access.clone())?;
        let (running, stopped) = oneshot::channel();
        Ok(Self { access, serving: tokio::spawn(server::serve(listener, served, stopped)), _running: running })
    }

    /// Ends the console and the commands that it runs, and removes its files.
    pub async fn stop(self) {
        let Self { serving, _running, .. } = self;
        drop(_running);
        let _ = serving.await;
    }

    /// Returns a console URL with a new one-time key.
    pub fn new_address(&self) -> anyhow::Result<String> {
        self.access.new_address()
    }

    /// Prints a new URL whenever a browser has used one, because each URL works only once. Returns only on an error.
    pub async fn print_next_addresses(&self, format: Format) -> Result<(), Failure> {
        loop {
            self.access.wait_opened().await;
            let address = self.new_address()?;
            output::print(format, json!({ "address": address }), || {
                format!("The console is open. For another browser: {address}")
            })?;
        }
    }
}

/// Runs `replicator console` until it is interrupted.
pub async fn run(args: ConsoleArgs) -> Result<(), Failure> {
    let ConsoleArgs { port, no_browser, page, cluster } = args;
    let format = cluster.format();
    let endpoints: Vec<String> = cluster.endpoints().map(str::to_owned).collect();
    let shown = endpoints.join(", ");
    let settings = ConsoleSettings { endpoints, tls: cluster.tls().map(PathBuf::from), faults: None, page };
    let console = Console::start(settings, port).await?;
    let address = console.new_address()?;
    cluster.print(json!({ "address": address }), || format!("The console of {shown}: {address}\nCtrl-C ends it.\n"))?;
    if !no_browser && std::io::stdout().is_terminal() {
        open_browser(&console.new_address()?);
    }
    let ended = run_until_signal(console.print_next_addresses(format)).await;
    console.stop().await;
    ended.unwrap_or(Ok(()))
}

/// Opens the address in a browser, if this machine has a desktop.
fn open_browser(address: &str) {
    let is_mac = cfg!(target_os = "macos");
    if is_mac || ["DISPLAY", "WAYLAND_DISPLAY"].into_iter().any(|name| env::var_os(name).is_some()) {
        let mut command = Command::new(if is_mac { "open" } else { "xdg-open" });
        // Without a browser, the printed address is enough.
        let _ = command.arg(address).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    }
}
