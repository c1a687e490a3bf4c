//! Fetches the description of the application's methods from a node.

use std::{env, path::PathBuf, time::Duration};

use anyhow::Context as _;
use replicator_client::Client;
pub use replicator_web::interface::{Interface, Kind};

use super::{ClusterArgs, Failure, output};

/// Runs `replicator module interface`.
pub(super) async fn run(cluster: &ClusterArgs) -> Result<(), Failure> {
    let text = cluster.client()?.describe_application().await?;
    let interface = Interface::read(&text)?.context("this module doesn't describe its methods")?;
    cluster.print(serde_json::from_str(&text)?, || {
        let [requests, queries] = [Kind::Request, Kind::Query].map(|kind| interface.help(kind));
        format!("Requests of {requests}\nQueries of {queries}")
    })
}

/// Returns the description of the application's methods. None if the module has none.
pub async fn fetch_interface(client: &Client) -> anyhow::Result<Option<Interface>> {
    Interface::read(&client.describe_application().await?)
}

/// Timeout for fetching the methods for `--help`. After a timeout, the help lists no methods.
const HELP_TIMEOUT: Duration = Duration::from_secs(2);

/// Adds the methods of the running application to `call --help` and `query --help`. Prints nothing for other commands,
/// or if no cluster answers.
pub async fn add_method_help(arguments: impl IntoIterator<Item = String>) {
    let arguments: Vec<String> = arguments.into_iter().collect();
    let kind = match arguments.first().map(String::as_str) {
        Some("call") => Kind::Request,
        Some("query") => Kind::Query,
        _ => return,
    };
    let given = |flag: &str, variable: &str| {
        let next = arguments.iter().skip_while(|argument| *argument != flag).nth(1);
        let joined = arguments.iter().find_map(|argument| argument.strip_prefix(flag)?.strip_prefix('='));
        next.map(String::as_str)
            .or(joined)
            .map(str::to_owned)
            .or_else(|| env::var(variable).ok().filter(|value| !value.is_empty()))
    };
    let Some(endpoints) = given("--endpoints", "REPLICATOR_ENDPOINTS") else { return };
    let endpoints = endpoints.split(',').map(str::to_owned).collect();
    let tls = given("--tls", "REPLICATOR_TLS").map(PathBuf::from);
    let cluster = ClusterArgs::new(endpoints, tls);
    let Ok(client) = cluster.builder().deadline(HELP_TIMEOUT).build() else { return };
    if let Ok(Ok(Some(interface))) = tokio::time::timeout(HELP_TIMEOUT, fetch_interface(&client)).await {
        // If standard output is closed, nobody reads the help.
        let _ = output::print_text(format_args!("\nMethods of {}", interface.help(kind)));
    }
}
