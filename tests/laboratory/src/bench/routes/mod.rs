//! `laboratory routes`: runs one application in Hono as a service's routes, and on Node.js with PostgreSQL.
//!
//! The application is in `tests/laboratory/routes`. The systems take turns, and must give equal responses.

mod loads;
mod node;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use replicator_bench::{
    load::Load,
    local_cluster_args::{LocalClusterArgs, NodeSetup},
};
use replicator_cli::{
    Failure,
    output::{self, Format},
    run_until_signal,
};
use replicator_cluster::Cluster;
use replicator_dev::cluster_layout::ClusterLayout;

use self::{
    loads::{Scenario, Server},
    node::NodeJs,
};
use super::{comparison::Comparison, typescript};
use crate::nodes::replicator_program;

const API: &str = include_str!("../../../routes/api.ts");
const APP: &str = include_str!("../../../routes/app.ts");
const SCHEMA: &str = include_str!("../../../routes/migrations/001_orders.sql");

#[derive(Debug, Args)]
#[command(after_help = "  laboratory routes --against postgres
  laboratory routes --loads page,json-page --clients 1")]
pub(crate) struct RoutesArgs {
    /// The system to compare with
    #[arg(long, value_enum, value_name = "SYSTEM")]
    against: Option<Peer>,
    /// The loads to run. Default: all
    #[arg(long, value_enum, value_name = "LOAD,…", value_delimiter = ',')]
    loads: Vec<Scenario>,
    /// Number of clients, each with a connection and one request in flight
    #[arg(long, value_name = "N", default_value = "64", value_parser = clap::value_parser!(u16).range(1..=1_024))]
    clients: u16,
    /// Duration of each measurement in seconds, after one second to warm up
    #[arg(long, value_name = "S", default_value = "1", value_parser = clap::value_parser!(u32).range(1..=60))]
    seconds: u32,
    /// How often each load runs on each system, in turn
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// A folder in which npm has installed hono, and for Node.js also @hono/node-server and pg
    #[arg(long, value_name = "DIR", default_value = "tests/tools/node_modules")]
    node_modules: PathBuf,
    #[command(flatten)]
    cluster: LocalClusterArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Peer {
    /// One process of Node.js, and PostgreSQL with two standbys, of which one syncs each commit before the answer
    Postgres,
}

pub(super) async fn run(args: RoutesArgs) -> Result<(), Failure> {
    check_packages(&args.node_modules, &["hono"])?;
    if args.against.is_some() {
        check_packages(&args.node_modules, &node::PACKAGES)?;
        NodeJs::check_installed()?;
    }
    let (layout, program) = (args.cluster.mode.layout(3)?, replicator_program()?);
    let node_modules = args.node_modules.canonicalize()?;
    let files = [("app.ts", APP), ("api.ts", API), ("migrations/001_orders.sql", SCHEMA)];
    let module = run_until_signal(typescript::build(&program, &files, Some(&node_modules))).await??;
    let measuring = async |cluster: &mut Cluster| {
        let node = match args.against {
            Some(Peer::Postgres) => Some(NodeJs::start(cluster.dir(), &node_modules).await?),
            None => None,
        };
        let mut report = new_report(cluster, &layout, &args);
        compare(cluster, node.as_ref(), &args, &mut report).await?;
        Ok(report)
    };
    let report = args.cluster.run(&layout, NodeSetup::new(program, "", module), measuring).await?;
    match args.cluster.output.output {
        Format::Json => report.print(Format::Json),
        Format::Table => Ok(()),
    }
}

fn check_packages(node_modules: &Path, packages: &[&str]) -> anyhow::Result<()> {
    for package in packages {
        ensure!(
            node_modules.join(package).is_dir(),
            "{package} isn't installed in {}: run `npm ci --prefix tests/tools` in a checkout, or give --node-modules",
            node_modules.display()
        );
    }
    Ok(())
}

/// Runs all rounds of each load, and prints its figures.
async fn compare(
    cluster: &Cluster,
    node: Option<&NodeJs>,
    args: &RoutesArgs,
    report: &mut Comparison,
) -> anyhow::Result<()> {
    let mut ours = Server::new(cluster[cluster.wait_primary().await?].client_address.clone());
    let mut peer = node.map(|node| (node, Server::new(node.address.clone())));
    for &scenario in if args.loads.is_empty() { Scenario::value_variants() } else { &args.loads } {
        let sample = ours.sample(scenario).await?;
        if let Some((_, server)) = &peer {
            let theirs = server.sample(scenario).await.context("Node.js")?;
            ensure!(sample == theirs, "the service answers {sample:?}, but Node.js {theirs:?}");
        }
        let load = |servers| Load { servers, ..Load::new(args.clients.into(), args.seconds.into(), scenario) };
        for _ in 0..args.rounds {
            let (figures, mut references) = (ours.measure(&load(cluster.pids())).await?, Vec::new());
            if let Some((node, server)) = &mut peer {
                references.push(("node + postgres", server.measure(&load(node.pids())).await.context("Node.js")?));
            }
            report.add_round_beside(figures, &references);
        }
        report.print_ready(args.cluster.output.output)?;
    }
    Ok(())
}

fn new_report(cluster: &Cluster, layout: &ClusterLayout, args: &RoutesArgs) -> Comparison {
    let mut report = Comparison::new(cluster);
    let rounds = output::count(args.rounds as usize, "round");
    report.about =
        format!("Hono: {rounds} of {} s in turn; medians, and the median of each round's ratio", args.seconds);
    report.notes.push(format!("replicator has {} in mode {layout}", output::count(cluster.len(), "node")));
    let peer = "Node.js is one process. Its PostgreSQL syncs on the primary and 1 of 2 standbys before it answers, reads \
                without asking a standby, and has no failover";
    report.notes.extend(args.against.map(|_| peer.to_owned()));
    report
}
