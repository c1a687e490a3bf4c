//! Measures how long programs with a generated client wait, behind each proxy and on each bad network link.
//! `make test-proxies` runs this, and prints a table.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use replicator_tests::{Cluster, Scenario, Way, module, replicator, run, scenario};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::ChildStdout,
    time::timeout,
};

use super::programs::{Programs, build};

const LANGUAGES: [&str; 4] = ["typescript", "python", "rust", "go"];

/// How long a program may wait.
const SEEN_MAX: Duration = Duration::from_secs(60);

/// Waits until the program has printed this number of free seats. Returns how many seconds that took since `began`.
async fn seen(lines: &mut tokio::io::Lines<BufReader<ChildStdout>>, free: usize, began: Instant) -> Result<f64> {
    let shown = async {
        while lines.next_line().await?.context("the program has ended")? != free.to_string() {}
        anyhow::Ok(began.elapsed().as_secs_f64())
    };
    timeout(SEEN_MAX, shown).await.with_context(|| format!("it doesn't show {free} free seats"))?
}

/// Returns how many seconds pass until the program shows the first result, a new one, and one from after the death of
/// the node that serves it. `booked` is the number of booked seats.
async fn measure(
    s: &Scenario,
    cluster: &mut Cluster,
    programs: &Programs,
    way: Way,
    booked: &mut usize,
) -> Result<[f64; 3]> {
    let address = s.address_by(way, cluster, 0).await?;
    let began = Instant::now();
    let mut program = programs.command("watch", &[&address.endpoints]).envs(address.environment()).spawn()?;
    let mut lines = BufReader::new(program.stdout.take().context("no output")?).lines();
    let mut times = [seen(&mut lines, 1_000 - *booked, began).await.context("the first result")?, 0.0, 0.0];
    for at in [1, 2] {
        address.lose_connections();
        let began = Instant::now();
        if at == 2 {
            cluster[0].kill()?;
        }
        let seat = format!("{}-{}", *booked / 10 + 1, *booked % 10 + 1);
        let others = [("REPLICATOR_ENDPOINTS", &*cluster.endpoints()[1..].join(","))];
        run(&replicator(), ["call", "book", &seat, "ann"], &others).await?.exits(0)?;
        *booked += 1;
        times[at] = seen(&mut lines, 1_000 - *booked, began).await?;
    }
    Ok(times)
}

#[test]
#[ignore = "measures times: make test-proxies"]
fn programs_see_changes_on_each_way() {
    scenario(async |s| {
        s.may_take(10);
        s.turn()?;
        let mut cluster = s.cluster(3, &module("hall")).await?;
        let mut booked = 0;
        for language in LANGUAGES {
            let programs = build(s, language, &["watch"]).await?;
            for way in Way::selected()? {
                let times = measure(s, &mut cluster, &programs, way, &mut booked).await;
                let [first, new, after_death] = times.with_context(|| format!("{language}, {}", way.name()))?;
                println!("street {language} {} {first:.1} {new:.1} {after_death:.1}", way.name());
                cluster.restart(0).await?;
            }
        }
        Ok(())
    });
}
