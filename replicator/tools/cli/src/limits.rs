//! `replicator limits`: shows and changes the limits of the module and of sessions, with their current use.

use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use replicator_client::Error;
use replicator_machine::limits::{Limit, Limits, memory_advice, names_memory_max};
use replicator_proto::replicator::v1 as pb;
use replicator_terminal::size;
use serde_json::json;
use tonic::Request;

use super::{
    ClusterArgs, Failure,
    init::{LIMITS_HEADING, LimitFlags},
    output,
    status::{answers, warn_if_old},
};

/// Timeout of the RPC that changes limits. Changing `--request-bytes` takes as long as a module swap.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
#[command(after_help = "\
Without options, shows all limits and how much of each is in use. Otherwise changes the given limits on all replicas at the \
same log index: all of them, or none. A limit can't be lowered below the current use, except for retained events, of which the \
oldest are dropped. Changing --request-bytes takes as long as `module activate`, because the module needs a new input buffer.

If a host doesn't have the memory that the module needs, its replica halts, and the others continue. So first give all hosts two \
and a half times the memory of --memory-pages, which also leaves enough to activate another module.")]
pub struct LimitsArgs {
    #[command(flatten)]
    changes: ChangeFlags,
    /// In a chain: how many replicas must store a write, unless the cluster has only one. Default: 2. With 1, the last
    /// replica goes on alone, and the loss of its disk loses acknowledged writes. Give no other limit with it
    #[arg(long, value_name = "N")]
    least_length: Option<u32>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The limits that an operator can change.
#[derive(Debug, Clone, Args)]
pub(super) struct ChangeFlags {
    #[command(flatten)]
    limits: LimitFlags,
    /// Bytes of replies that are stored for all sessions together, until their clients acknowledge them. Default: a
    /// quarter of --memory-pages
    #[arg(long, value_name = "BYTES", value_parser = size::<u64>, help_heading = LIMITS_HEADING)]
    kept_reply_bytes: Option<u64>,
}

pub(super) async fn run(args: LimitsArgs) -> Result<(), Failure> {
    let (client, nodes) = args.cluster.find_nodes(None).await?;
    let (endpoint, status) = answers(&nodes).find(|(_, status)| !status.witness).context("no replica responds")?;
    let mut admin = client.admin(endpoint).await?;
    let mut told = admin.list_limits(pb::ListLimitsRequest {}).await?.into_inner();
    warn_if_old(status, args.cluster.format());
    let mut limits = args.changes.limit_values()?;
    limits.extend(args.least_length.map(|length| pb::LimitValue { name: "least_length".into(), value: length.into() }));
    let pages = limits.iter().find(|limit| limit.name == Limit::MemoryPages.name()).map(|limit| limit.value);
    let mut changed = None;
    if !limits.is_empty() {
        let mut request = Request::new(pb::SetLimitsRequest { limits });
        request.set_timeout(CHANGE_TIMEOUT);
        // A change of the least length is no entry of the application's log.
        changed = Some(admin.set_limits(request).await?.into_inner().log_index).filter(|index| *index > 0);
        told = admin.list_limits(pb::ListLimitsRequest {}).await?.into_inner();
    }
    let limits: Vec<_> = told
        .limits
        .iter()
        .map(|limit| json!({ "name": limit.name, "value": limit.value, "used": limit.used }))
        .collect();
    let json = json!({ "log_index": changed, "feature_level": told.feature_level, "limits": limits });
    args.cluster.print(json, || {
        let changed = changed.map(|index| format!("changed at log index {index}\n")).unwrap_or_default();
        format!("{changed}{}", table(&told.limits))
    })?;
    for remark in answers(&nodes).filter_map(|(_, status)| too_little_memory(status, pages?)) {
        output::print_remark(args.cluster.output.output, &remark);
    }
    Ok(())
}

/// Returns a warning if the replica's container has too little memory to swap a module of `pages` wasm pages.
fn too_little_memory(status: &pb::StatusResponse, pages: u64) -> Option<String> {
    let host = Some(status.host_memory_limit_bytes).filter(|bytes| *bytes > 0 && !status.witness)?;
    let fitting = Limits { memory_pages: u32::MAX, ..Limits::default() }.within(host).memory_pages;
    (pages > fitting.into()).then(|| {
        format!(
            "the container of {} has {}, which is enough for {fitting} pages. If the module uses more, activations may be rejected, and \
             later the node halts; give it more memory first",
            status.node_id,
            output::bytes(host)
        )
    })
}

/// Returns what an operator can do about the limit behind `error`. Nodes omit this, because end users see their errors
/// too.
pub(super) fn advice_for(error: &Error) -> Option<String> {
    Some(match flag_that_helps(error)? {
        "--memory-pages" => memory_advice(names_memory_max(&error.to_string())).to_owned(),
        flag => format!("`replicator limits {flag}` raises the limit"),
    })
}

/// Returns the flag that raises the limit behind `error`.
fn flag_that_helps(error: &Error) -> Option<&'static str> {
    const TRAPS: [(&str, &str); 5] = [
        ("than one request may use", "--apply-fuel"),
        ("than one query may use", "--query-fuel"),
        ("the application's memory is full", "--memory-pages"),
        ("the module's memory is full: it needs more", "--memory-pages"),
        ("output list too large", "--output-bytes"),
    ];
    match error {
        Error::ModuleTrapped { message, .. } => {
            TRAPS.iter().find(|(words, _)| message.contains(words)).map(|(_, flag)| *flag)
        }
        Error::WindowFull { message } if message.contains("other clients") => Some("--kept-reply-bytes"),
        Error::WindowFull { .. } => Some("--session-window"),
        Error::SessionsFull { .. } => Some("--sessions"),
        Error::RequestTooLarge { .. } => Some("--request-bytes"),
        _ => None,
    }
}

impl ChangeFlags {
    /// Returns the names and values of the limits that were given on the command line.
    fn limit_values(&self) -> anyhow::Result<Vec<pb::LimitValue>> {
        let flags = serde_json::to_value(pb::Limits::from(self.limits.clone()))?;
        let named = flags.as_object().into_iter().flatten();
        let given = named.filter_map(|(name, value)| Some((name.as_str(), value.as_u64().filter(|value| *value > 0)?)));
        let given = given.chain(self.kept_reply_bytes.map(|bytes| ("kept_reply_bytes", bytes)));
        Ok(given.map(|(name, value)| pb::LimitValue { name: name.to_owned(), value }).collect())
    }

    /// Returns the limits given on the command line, in the state machine's types and units.
    pub(super) fn changes(&self) -> anyhow::Result<Vec<(Limit, u64)>> {
        let change = |limit: pb::LimitValue| {
            Limit::from_operators(&limit.name, limit.value)
                .with_context(|| format!("no limit is called {}", limit.name))
        };
        self.limit_values()?.into_iter().map(change).collect()
    }
}

fn table(limits: &[pb::LimitUse]) -> String {
    let mut table = output::table(&["limit", "value", "in use", ""]);
    for limit in limits {
        let used =
            limit.used.map(|used| (used.to_string(), format!("{} %", used.saturating_mul(100) / limit.value.max(1))));
        let (used, share) = used.unwrap_or_default();
        table.add_row([limit.name.replace('_', "-"), limit.value.to_string(), used, share]);
    }
    output::table_text(&mut table)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_and_numbers_with_separators_are_rejected() {
        let parse =
            |flag: &str| ChangeFlags::augment_args(clap::Command::new("limits")).try_get_matches_from(["", flag]);
        assert!(parse("--sessions=100000").is_ok());
        for flag in ["sessions", "apply-fuel", "memory-pages", "request-bytes", "tick-ms"] {
            for text in ["100.000", "100,000", "0"] {
                assert!(parse(&format!("--{flag}={text}")).is_err(), "--{flag}={text}");
            }
        }
    }

    #[test]
    fn memory_limit_beyond_a_container_gets_a_warning() {
        let node = |mib: u64| pb::StatusResponse { host_memory_limit_bytes: mib << 20, ..Default::default() };
        assert_eq!([too_little_memory(&node(512), 3_276), too_little_memory(&node(0), 65_535)], [None, None]);
        assert!(too_little_memory(&node(512), 6_000).is_some_and(|text| text.contains("enough for 3276 pages")));
    }

    #[test]
    fn limits_have_the_names_of_init_flags() {
        let command = LimitsArgs::augment_args(clap::Command::new("limits"));
        let flags: Vec<&str> = command.get_arguments().filter_map(clap::Arg::get_long).collect();
        for limit in Limit::ALL {
            let name = limit.name().replace("_us", "_ms").replace('_', "-");
            assert!(flags.contains(&name.as_str()), "{name} is not in {flags:?}");
        }
        let used = |name: &str, value, used| pb::LimitUse { name: name.into(), value, used };
        let text = table(&[used("memory_pages", 64, Some(52)), used("apply_fuel", 50, None)]);
        assert_eq!(text, "LIMIT         VALUE  IN USE\nmemory-pages  64     52      81 %\napply-fuel    50\n");
    }
}
