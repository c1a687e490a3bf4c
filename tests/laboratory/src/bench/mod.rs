//! The project's benchmarks. Each starts its own clusters, and drives them with the load generator of
//! `replicator bench`.

mod against;
mod applications;
mod bank;
mod chart;
mod chat;
mod clusters;
mod comparison;
mod distance;
mod failover;
mod http;
mod images;
mod lag;
mod perf;
mod plain;
mod replay;
mod routes;
mod soak;
mod state;
mod swap;
mod tables;
mod traps;
mod typescript;
mod watchers;
mod work;
mod write_cost;

use clap::Subcommand;
use replicator_cli::Failure;

#[derive(Debug, Subcommand)]
pub(crate) enum Benchmark {
    /// Compare with other systems, which are started on this computer too. Runs a fixed set of loads, and takes some
    /// minutes
    Compare(against::CompareArgs),
    /// Compare the chat with Valkey and NATS JetStream: direct messages, groups and idle users
    Chat(chat::ChatArgs),
    /// Compare a service's routes in Hono with the same application on Node.js with PostgreSQL
    Routes(routes::RoutesArgs),
    /// Draw the rates in the JSON reports of `chat`, `routes` and `compare` as one bar chart
    Chart(chart::ChartArgs),
    /// Measure the paths that applications use: overload, long queries, HTTP calls, events and live queries
    Applications(applications::ApplicationsArgs),
    /// Measure ordinary queries on tables: live queries, long pages, built statements and Drizzle
    Tables(tables::TablesArgs),
    /// Measure what images cost clients and nodes, and how fast they are written and transferred
    Images(images::ImagesArgs),
    /// Measure how fast a restarted node applies its log
    Replay(replay::ReplayArgs),
    /// Measure what a follower costs the clients while it catches up after a pause or the loss of its disk
    Lag(lag::LagArgs),
    /// Measure what requests that trap cost other clients
    Traps(traps::TrapsArgs),
    /// Measure how long the activation of another module delays clients
    Swap(swap::SwapArgs),
    /// Measure how much disk space a node uses over millions of entries
    Soak(soak::SoakArgs),
    /// Measure how soon writes continue after the death of the primary when disks are slow, beside etcd
    Failover(failover::FailoverArgs),
    /// Measure latency, throughput and elections when the nodes are far apart, beside etcd
    Distance(distance::DistanceArgs),
}

impl Benchmark {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        replicator_bench::raise_file_limit();
        match self {
            Self::Compare(args) => against::run(&args).await,
            Self::Chat(args) => chat::run(args).await,
            Self::Routes(args) => routes::run(args).await,
            Self::Chart(args) => chart::run(&args),
            Self::Applications(args) => applications::run(args).await,
            Self::Tables(args) => tables::run(args).await,
            Self::Images(args) => images::run(args).await,
            Self::Replay(args) => replay::run(args).await,
            Self::Lag(args) => lag::run(args).await,
            Self::Traps(args) => traps::run(args).await,
            Self::Swap(args) => swap::run(args).await,
            Self::Soak(args) => soak::run(args).await,
            Self::Failover(args) => failover::run(args).await,
            Self::Distance(args) => distance::run(args).await,
        }
    }
}
