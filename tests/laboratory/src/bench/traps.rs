//! `laboratory traps`: measures how requests that trap affect other clients.
//!
//! Each replica rolls back a trapped request on its single apply thread, which delays all other requests. The trapping
//! clients run in a closed loop.

use std::collections::BTreeSet;

use clap::Args;
use replicator_bench::local_cluster_args::LocalClusterArgs;
use replicator_cli::{Failure, output};
use replicator_cluster::Cluster;

use super::{
    clusters::run_experiment,
    comparison::Comparison,
    state::{FilledCluster, MODULE, NO_IMAGES, Trials, WRITE_BYTES},
};
use crate::nodes::image_settings;

#[derive(Debug, Args)]
#[command(after_help = "  laboratory traps
  laboratory traps --state-mib 512 --trapping 1,64",
    mut_arg("clients", |arg| arg.help("Clients whose writes don't trap, each with one in flight"))
)]
pub(crate) struct TrapsArgs {
    #[command(flatten)]
    trials: Trials,
    /// Number of clients whose requests always trap. Several numbers run several loads
    #[arg(long, value_name = "N,…", value_delimiter = ',', default_value = "1,8,64", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    trapping: Vec<u32>,
    /// Number of replicas to start: 1, 3 or 5 in majority mode
    #[arg(long, default_value_t = 3, value_name = "N")]
    nodes: usize,
    #[command(flatten)]
    cluster: LocalClusterArgs,
}

pub(super) async fn run(args: TrapsArgs) -> Result<(), Failure> {
    let settings = image_settings(NO_IMAGES, None);
    run_experiment(&args.cluster, args.nodes, &settings, MODULE, async |cluster, found| {
        measure(&args, cluster, found).await
    })
    .await
}

async fn measure(args: &TrapsArgs, cluster: &mut Cluster, found: &mut Comparison) -> anyhow::Result<()> {
    let Trials { state_mib, clients, seconds, rounds } = args.trials;
    found.about = format!(
        "traps over {state_mib} MiB of state; {} whose writes don't trap, one of {WRITE_BYTES} bytes in flight each",
        output::count(clients as usize, "client"),
    );
    let numbers: BTreeSet<u32> = args.trapping.iter().copied().collect();
    let filled = FilledCluster::new(cluster, state_mib).await?;
    let writes = filled.writes(clients, WRITE_BYTES, seconds);
    for _ in 0..rounds {
        found.load("nobody traps", filled.run(writes.clone()).await?);
        for &trapping in &numbers {
            let traps = filled.run(filled.traps(trapping, seconds));
            let (good, trapped) = futures::future::try_join(filled.run(writes.clone()), traps).await?;
            found.load(format!("{} beside it", output::count(trapping as usize, "trapping client")), good);
            let what = format!("traps of {}", output::count(trapping as usize, "client"));
            found.figure(&what, "/s", trapped.requests_per_sec());
            found.figure(format!("{what}: p99"), "us", trapped.latency_us.value_at_quantile(0.99) as f64);
        }
    }
    Ok(())
}
