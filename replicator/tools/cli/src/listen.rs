//! `replicator listen`: prints events.

use std::io::Write as _;

use anyhow::Context as _;
use clap::Args;
use replicator_client::{Error, Event};
use replicator_proto::replicator::v1 as pb;
use serde_json::json;

use super::{
    ClusterArgs, Failure,
    call::print::{readable, with_bytes},
    output::{self, Format},
};

#[derive(Debug, Args)]
#[command(
    after_help = "If the node fails, the command continues at another node without missing an event. Ctrl-C ends it.

Examples:
  replicator listen seats
  replicator listen seats -o json --after 1/4711/0    # events after the one with this `cursor`"
)]
pub struct ListenArgs {
    /// The topics
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Begin after the event with this cursor, if the cluster still stores the events since then. Default: only new
    /// events
    #[arg(long, value_name = "CURSOR")]
    after: Option<pb::Cursor>,
    /// Stop after this number of events
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(args: ListenArgs) -> Result<(), Failure> {
    let ListenArgs { topics, after, count, cluster } = args;
    let several = topics.len() > 1;
    let mut events = cluster.client()?.subscribe(None, topics, after.map(Into::into));
    // Fail if no node answers at first, because the addresses may be wrong. Once subscribed, wait until a node answers
    // again.
    events.established().await?;
    let (mut left, mut waits) = (count.unwrap_or(u64::MAX), false);
    while left > 0 {
        let event = match events.next_event().await.context("the subscription has ended")? {
            Err(error @ Error::Unavailable { .. }) => {
                if !waits {
                    output::print_remark(
                        cluster.output.output,
                        &format!("{error}; continues when a node serves again"),
                    );
                }
                waits = true;
                continue;
            }
            event => event?,
        };
        waits = false;
        let (topic, payload, at) = match event {
            Event::Push(push) => (push.topic, push.payload, Some(push.cursor)),
            Event::Ephemeral { topic, payload } => (topic, payload, None),
        };
        let cursor = at.map(|at| pb::Cursor::from(at).to_string());
        match cluster.output.output {
            Format::Json => {
                let json = json!({ "topic": topic, "cursor": cursor });
                output::print_json_line(&with_bytes(json, "payload", &payload))?;
            }
            Format::Table => {
                let topic = if several { format!("{topic} ") } else { String::new() };
                output::print_text(format_args!("{topic}{}", readable(&payload, true)))?;
            }
        }
        std::io::stdout().flush()?;
        left -= 1;
    }
    Ok(())
}
