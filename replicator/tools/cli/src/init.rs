//! `replicator init`: bootstraps a cluster from nodes with empty data directories.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::Read,
    num::{IntErrorKind, ParseIntError},
    path::{Path, PathBuf},
    pin::pin,
    str::FromStr,
    sync::Once,
    time::Duration,
};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use clap::Args;
use indicatif::ProgressBar;
use replicator_client::{Client, Error};
use replicator_environment::Environment;
use replicator_machine::{
    Limits,
    limits::{MEMORY_PAGES_MAX, memory_advice},
};
use replicator_offline::wasi;
use replicator_proto::replicator::v1 as pb;
use replicator_terminal::{milliseconds, size};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::{
    ClusterArgs, Failure,
    module::{
        mixed_values::MixedValuesArgs,
        typescript::{self, Builder, Project},
        upload,
    },
    output::{self, Format},
};

/// After this time, the command prints what it is waiting for.
const NOTICE_DELAY: Duration = Duration::from_secs(1);
/// How long to retry a node that doesn't answer, because it may still be starting.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum size of a module or request file.
pub(super) const READ_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Args)]
#[command(mut_arg("endpoints", |arg| arg.help("Client addresses of all nodes of the new cluster, each once")))]
pub struct InitArgs {
    /// The module to run
    #[arg(long, value_name = "FILE.wasm")]
    module: PathBuf,
    /// The application's configuration, which is passed to the module. --request-bytes limits its size
    #[arg(long, value_name = "FILE")]
    app_config: Option<PathBuf>,
    #[command(flatten)]
    mixed_values: MixedValuesArgs,
    #[command(flatten)]
    limits: LimitFlags,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The heading under which `--help` lists the limit flags.
pub(super) const LIMITS_HEADING: &str = "Limits, which `replicator limits` changes later";

/// Limits that are stored in the log. All of them have defaults.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = LIMITS_HEADING)]
pub struct LimitFlags {
    /// Fuel for executing one request. A wasm instruction uses about one unit. Default: 1000000000
    #[arg(long, value_name = "N", value_parser = positive(whole_number::<u64>))]
    apply_fuel: Option<u64>,
    /// Fuel for executing one query. A wasm instruction uses about one unit. Default: 1000000000
    #[arg(long, value_name = "N", value_parser = positive(whole_number::<u64>))]
    query_fuel: Option<u64>,
    /// Maximum linear memory of the module, in pages of 64 KiB. Default: 16384, but at most two fifths of the memory
    /// limit of the first node's container
    #[arg(long, value_name = "PAGES", value_parser = positive(memory_pages))]
    memory_pages: Option<u32>,
    /// Maximum size in bytes of a request, and of the application's configuration. Default: 1 MiB; at most 8 MiB
    #[arg(long, value_name = "BYTES", value_parser = positive(size::<u32>))]
    request_bytes: Option<u32>,
    /// Maximum size in bytes of the output of one call of the module. Default: 8 MiB; at most 256 MiB
    #[arg(long, value_name = "BYTES", value_parser = positive(size::<u32>))]
    output_bytes: Option<u32>,
    /// Maximum number of open sessions
    #[arg(long, value_name = "N", value_parser = positive(whole_number::<u32>))]
    sessions: Option<u32>,
    /// Maximum number of outcomes stored for each session
    #[arg(long, value_name = "N", value_parser = positive(whole_number::<u32>))]
    session_window: Option<u32>,
    /// Default time to live of a session, in milliseconds
    #[arg(long, value_name = "MS", value_parser = positive(milliseconds))]
    session_ttl_ms: Option<u64>,
    /// Maximum time to live that a client can request for its session, in milliseconds
    #[arg(long, value_name = "MS", value_parser = positive(milliseconds))]
    session_ttl_max_ms: Option<u64>,
    /// Interval of the session clock, in milliseconds. Sessions expire with about this precision
    #[arg(long, value_name = "MS", value_parser = positive(milliseconds))]
    tick_ms: Option<u64>,
    /// Maximum size in bytes of the recent events that are stored for subscribers that reconnect
    #[arg(long, value_name = "BYTES", value_parser = positive(size::<u64>))]
    retained_push_bytes: Option<u64>,
    /// Fuel for the logical snapshot that the active module writes before another one is activated, in addition to the
    /// fuel that grows with the state
    #[arg(long, value_name = "N", value_parser = positive(whole_number::<u64>))]
    snapshot_fuel: Option<u64>,
    /// Fuel for restoring the logical snapshot in a newly activated module, in addition to the fuel that grows with the
    /// state
    #[arg(long, value_name = "N", value_parser = positive(whole_number::<u64>))]
    restore_fuel: Option<u64>,
    /// Maximum size in bytes of each chunk of the logical snapshot that is passed between modules
    #[arg(long, value_name = "BYTES", value_parser = positive(size::<u32>))]
    chunk_bytes: Option<u32>,
}

/// Makes `parse` reject 0, which [`pb::Limits`] would treat as a limit that wasn't given.
fn positive<T: Default + PartialEq>(
    parse: fn(&str) -> Result<T, String>,
) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text| Some(parse(text)?).filter(|value| *value != T::default()).ok_or_else(|| "expected more than 0".into())
}

/// Parses digits only, because `100.000` and `100,000` each mean 100 in some countries, and 100000 in others.
fn whole_number<T: FromStr<Err = ParseIntError>>(text: &str) -> Result<T, String> {
    text.trim().parse().map_err(|error: ParseIntError| match error.kind() {
        IntErrorKind::PosOverflow => "the number is too large".into(),
        _ => "expected a whole number without separators, such as 100000".into(),
    })
}

/// Parses `--memory-pages`. 4 GiB, which is one page more than the maximum, stands for the maximum.
fn memory_pages(text: &str) -> Result<u32, String> {
    match whole_number::<u32>(text)? {
        pages if pages > MEMORY_PAGES_MAX + 1 => Err(memory_advice(true).to_owned()),
        pages => Ok(pages.min(MEMORY_PAGES_MAX)),
    }
}

impl From<LimitFlags> for pb::Limits {
    fn from(flags: LimitFlags) -> Self {
        Self {
            apply_fuel: flags.apply_fuel.unwrap_or_default(),
            query_fuel: flags.query_fuel.unwrap_or_default(),
            memory_pages: flags.memory_pages.unwrap_or_default(),
            request_bytes: flags.request_bytes.unwrap_or_default(),
            output_bytes: flags.output_bytes.unwrap_or_default(),
            sessions: flags.sessions.unwrap_or_default(),
            session_window: flags.session_window.unwrap_or_default(),
            session_ttl_ms: flags.session_ttl_ms.unwrap_or_default(),
            session_ttl_max_ms: flags.session_ttl_max_ms.unwrap_or_default(),
            retained_push_bytes: flags.retained_push_bytes.unwrap_or_default(),
            tick_ms: flags.tick_ms.unwrap_or_default(),
            snapshot_fuel: flags.snapshot_fuel.unwrap_or_default(),
            restore_fuel: flags.restore_fuel.unwrap_or_default(),
            chunk_bytes: flags.chunk_bytes.unwrap_or_default(),
        }
    }
}

pub async fn run(args: InitArgs) -> Result<(), Failure> {
    let module = Bytes::from(read_module(&args.module, args.cluster.format())?);
    let app_config = crate::app_config::read(args.app_config.as_deref(), &module, args.cluster.format())?;
    // The size limit of requests also applies to the application's configuration.
    let (bytes, max) = (app_config.len(), args.limits.request_bytes.unwrap_or(Limits::default().request_bytes));
    if bytes as u64 > max.into() {
        let why = format!("the configuration has {bytes} bytes, at most {max} are taken; --request-bytes changes that");
        return Err(anyhow!(why).into());
    }
    let format = args.cluster.output.output;
    let tell = |what: &str| output::print_remark(format, what);
    let client = args.cluster.client()?;
    if client.endpoints().len() < args.cluster.endpoints().count() {
        return Err(anyhow!("two of the endpoints are the same: name each node once").into());
    }
    args.mixed_values.check(&module, async || Ok(app_config.clone()), format).await?;
    let (made, description) = make_cluster(&client, module, app_config, args.limits.into(), &tell).await?;
    let (cluster, module) = (output::hex(&made.cluster_id), output::hex(&made.module_sha256));
    let nodes: Vec<&str> = made.members.iter().map(|member| member.node_id.as_str()).collect();
    let json = json!({ "cluster_id": cluster, "module_sha256": module, "module": description, "nodes": nodes });
    args.cluster.print(json, || format!("cluster {cluster} of {}\nruns {description} ({module})", nodes.join(", ")))
}

/// Reads a module in the form in which it is uploaded: with WASI linked in if it imports WASI, or built from a
/// TypeScript project. All commands use this function, so that they agree on a module's hash.
pub fn read_module(path: &Path, format: Format) -> anyhow::Result<Vec<u8>> {
    static NOTICE: Once = Once::new();
    if Project::is_at(path) {
        return Ok(typescript::build(&mut Builder::new()?, &Project::open(path)?)?.module);
    }
    let bytes = read(path)?;
    let linked = link_wasi(path, &bytes)?;
    crate::module::visitors::check_page(linked.as_deref().unwrap_or(&bytes))?;
    let Some(linked) = linked else { return Ok(bytes) };
    NOTICE.call_once(|| {
        let (name, hash) = (path.display(), output::hex(&upload::hash(&linked)));
        let notice = format!(
            "WASI was linked into {name}, so the module's hash is {hash}, and not that of the file; `replicator module \
             build` writes the linked module"
        );
        output::print_remark(format, &notice);
    });
    Ok(linked)
}

/// Links WASI into the module from the file `path`. Returns None if it has no imports.
pub fn link_wasi(path: &Path, module: &[u8]) -> anyhow::Result<Option<Vec<u8>>> {
    wasi::link(module).map_err(|error| anyhow!("{}: the module is refused: {error}", path.display()))
}

/// Reads a file of at most 64 MiB.
pub fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    let name = path.display().to_string();
    read_all(fs::File::open(path).with_context(|| format!("can't read {name}"))?, &name)
}

/// Reads everything from `source`, unless it is too long. `name` is for error messages.
pub(super) fn read_all(source: impl Read, name: &str) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(READ_BYTES_MAX + 1).read_to_end(&mut bytes).with_context(|| format!("can't read {name}"))?;
    if bytes.len() as u64 > READ_BYTES_MAX {
        bail!("{name} has more than {} MiB", READ_BYTES_MAX >> 20);
    }
    Ok(bytes)
}

/// Awaits `work`. If that takes longer than [`NOTICE_DELAY`], calls `tell` with `waiting for {what}`.
async fn run_with_notice<T>(tell: &(dyn Fn(&str) + Sync), what: &str, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    if let Ok(done) = timeout(NOTICE_DELAY, &mut work).await {
        return done;
    }
    tell(&format!("waiting for {what}"));
    work.await
}

async fn status(client: &Client, endpoint: &str) -> replicator_client::Result<pb::StatusResponse> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match client.status(endpoint, false).await {
            Err(Error::Unavailable { .. }) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            answer => return answer,
        }
    }
}

/// Adds to the `error` of a status RPC whether the node at `endpoint` is silent or has rejected the caller.
pub(super) fn status_error(endpoint: &str, error: Error) -> anyhow::Error {
    let what = if crate::status::is_final(&error) { "has rejected this command" } else { "doesn't respond" };
    anyhow::Error::new(error).context(format!("{endpoint} {what}"))
}

/// Describes a node as a future member with the client address `address`.
pub(super) fn new_member(status: pb::StatusResponse, address: &str) -> pb::Member {
    pb::Member {
        node_id: status.node_id,
        disk_id: status.disk_id,
        client_address: address.to_owned(),
        peer_address: status.peer_address,
        voter: !status.joins_without_vote,
        witness: status.witness,
        never_votes: status.joins_without_vote,
        ..pb::Member::default()
    }
}

/// Rejects nodes with different replication modes, which can't form a cluster. `modes` maps each mode to its nodes.
fn check_modes(modes: &BTreeMap<String, Vec<String>>) -> anyhow::Result<()> {
    if modes.len() < 2 {
        return Ok(());
    }
    let told = modes.iter().map(|(mode, nodes)| format!("{} with mode = {mode:?}", nodes.join(", ")));
    bail!(
        "the nodes run in different modes: {}. Write the same `mode` into all of their configurations, start those again that you change, and repeat \
         `init`. Nothing was done",
        told.collect::<Vec<_>>().join("; ")
    )
}

/// Uploads the module to all of the client's endpoints, and then bootstraps the cluster on the first replica. Reports
/// slow steps through `tell`. Returns the bootstrap request that was sent, and the module's description.
pub async fn make_cluster(
    client: &Client,
    module: Bytes,
    app_config: Bytes,
    limits: pb::Limits,
    tell: &(dyn Fn(&str) + Sync),
) -> anyhow::Result<(pb::BootstrapRequest, String)> {
    let (mut members, mut modes) = (Vec::new(), BTreeMap::<String, Vec<String>>::new());
    let mut founded = None;
    for endpoint in &client.endpoints() {
        let answer = run_with_notice(tell, &format!("{endpoint} to respond"), status(client, endpoint)).await;
        let status = answer.map_err(|error| status_error(endpoint, error))?;
        if !status.module_sha256.is_empty() {
            bail!(
                "{} at {endpoint} belongs to cluster {} already; `init` makes new clusters only, of blank nodes",
                status.node_id,
                output::hex(&status.cluster_id)
            );
        }
        if !status.cluster_id.is_empty() {
            // An earlier `init` was interrupted after it created the replication group, but before it wrote the genesis
            // entry. Reuse its cluster id.
            founded = Some(status.cluster_id.clone());
        }
        modes.entry(status.mode.clone()).or_default().push(status.node_id.clone());
        members.push(new_member(status, endpoint));
    }
    check_modes(&modes)?;
    let names: BTreeSet<&str> = members.iter().map(|member| member.node_id.as_str()).collect();
    if names.len() < members.len() {
        bail!("two of the endpoints lead to the same node, or two nodes have the same name; each must differ");
    }
    let (mut module_sha256, mut description) = (Bytes::new(), String::new());
    for member in &members {
        let mut admin = client.admin_for_uploads(&member.client_address).await?;
        let bar = ProgressBar::hidden();
        let what = format!("{} to take the module and check it", member.node_id);
        let stored = run_with_notice(tell, &what, upload::send(&mut admin, module.clone(), &bar)).await;
        let stored = stored.map_err(|status| anyhow::anyhow!("{}: {}", member.node_id, status.message()))?;
        (module_sha256, description) = (stored.sha256, stored.description);
    }
    let cluster_id = founded.unwrap_or_else(|| {
        let mut id = vec![0; 16];
        Environment::real().entropy.fill(&mut id);
        id.into()
    });
    // The genesis entry is written to the application's log, which witnesses don't have.
    let founder = members.iter().find(|member| !member.witness);
    let founder = founder.context("all of the endpoints are witnesses; a chain has at least one replica")?;
    let founder = founder.client_address.clone();
    let request = pb::BootstrapRequest { cluster_id, members, module_sha256, app_config, limits: Some(limits) };
    let mut admin = client.admin(&founder).await?;
    let what = format!("{founder} to reach the others, elect a primary with them, and write the first entry");
    let founding = run_with_notice(tell, &what, admin.bootstrap(request.clone())).await;
    founding.map_err(|status| anyhow::anyhow!("{founder} can't found the cluster: {}", status.message()))?;
    Ok((request, description))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mixed_modes_are_refused_with_node_names() {
        let mut modes = BTreeMap::from([("majority".to_owned(), vec!["n1".to_owned(), "n2".to_owned()])]);
        assert!(check_modes(&modes).is_ok());
        modes.insert("chain".to_owned(), vec!["n3".to_owned()]);
        let told = check_modes(&modes).unwrap_err().to_string();
        assert!(told.contains("n3 with mode = \"chain\"; n1, n2 with mode = \"majority\""), "{told}");
    }
}
