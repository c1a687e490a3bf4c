//! `laboratory lag`: measures the impact on clients while a follower catches up after a pause or data loss.

use std::time::{Duration, Instant};

use clap::Args;
use replicator_bench::{load::WARM_UP, local_cluster_args::LocalClusterArgs};
use replicator_cli::{Failure, output};
use replicator_cluster::Cluster;

use super::{
    clusters::run_experiment,
    comparison::Comparison,
    images::{follower, speed},
    state::{FilledCluster, MODULE, NO_IMAGES, Trials, WRITE_BYTES, take_image, wait_caught_up},
};
use crate::nodes::image_settings;

#[derive(Debug, Args)]
#[command(
    after_help = "In each round a follower is paused during one load. It resumes during the next one, and gets the missed entries from the log.
Then its folder is deleted, and it fetches the whole state and the later entries.

  laboratory lag
  laboratory lag --state-mib 64 --seconds 10 -o json",
    mut_arg("state_mib", |arg| arg.default_value("512"))
)]
pub(crate) struct LagArgs {
    #[command(flatten)]
    trials: Trials,
    #[command(flatten)]
    cluster: LocalClusterArgs,
}

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) async fn run(args: LagArgs) -> Result<(), Failure> {
    run_experiment(&args.cluster, 3, &image_settings(NO_IMAGES, None), MODULE, async |cluster, found| {
        measure(&args, cluster, found).await
    })
    .await
}

async fn measure(args: &LagArgs, cluster: &mut Cluster, found: &mut Comparison) -> anyhow::Result<()> {
    let Trials { state_mib, clients, seconds, rounds } = args.trials;
    found.about = format!(
        "a follower that lags, {state_mib} MiB of state; {}, one write of {WRITE_BYTES} bytes in flight each",
        output::count(clients as usize, "client"),
    );
    let mut filled = FilledCluster::new(cluster, state_mib).await?;
    for _ in 0..rounds {
        let load = || filled.run(filled.writes(clients, WRITE_BYTES, seconds));
        found.load("all keep up", load().await?);

        let victim = follower(cluster, filled.primary);
        cluster[victim].pause()?;
        let measured = load().await;
        // Resumes the follower at the start of the next load.
        let back = async {
            tokio::time::sleep(WARM_UP).await;
            cluster[victim].resume()?;
            let began = Instant::now();
            wait_caught_up(cluster, victim, CATCH_UP_TIMEOUT).await?;
            Ok::<_, anyhow::Error>(began.elapsed())
        };
        found.load("a follower stands still", measured?);
        let (measured, took) = futures::future::try_join(load(), back).await?;
        found.load("it comes back by the log", measured);
        found.figure("back by the log, under load: until caught up", "s", took.as_secs_f64());

        purge_log(cluster, victim).await?;
        cluster[victim].kill()?;
        cluster.wipe(victim)?;
        let back = async {
            tokio::time::sleep(WARM_UP).await;
            let began = Instant::now();
            cluster.start(victim).await?;
            let whole = cluster.wait_whole_state(victim).await?;
            wait_caught_up(cluster, victim, CATCH_UP_TIMEOUT).await?;
            Ok::<_, anyhow::Error>((began.elapsed(), whole))
        };
        let (measured, (took, whole)) = futures::future::try_join(load(), back).await?;
        found.load("it comes back by the whole state", measured);
        found.figure("back by the whole state, under load: until caught up", "s", took.as_secs_f64());
        let fetched = speed(whole.bytes, Duration::from_millis(whole.took_ms.max(1)));
        found.figure("the whole state came with", "MB/s", fetched);
        cluster.wait_serves(victim).await?;
        filled.refresh(cluster).await?;
    }
    Ok(())
}

/// Makes all replicas except `node` take two images and so purge their logs, which forces a wiped `node` to fetch an
/// image.
pub(super) async fn purge_log(cluster: &Cluster, node: usize) -> anyhow::Result<()> {
    for other in cluster.replicas().filter(|&other| other != node) {
        for _ in 0..2 {
            take_image(cluster, other).await?;
            // Adds an entry, so that the next image is newer.
            cluster.observer().open_session(None).await?.close().await?;
        }
    }
    Ok(())
}
