//! Interrupts a large transfer between real processes at random points. No incomplete image is ever installed, the
//! transfer continues where it was, and it always completes.
//!
//! `replicator/node/src/images/transfer_tests.rs` interrupts a transfer of 64 KiB at every byte, in one process. `make
//! faults` runs this test, because it takes minutes. `RUNS=2` doubles the number of cuts, and `SEED=7` chooses other
//! points.

use std::{fs, time::Instant};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{
    Cluster, DEFAULT_TIMEOUT, NodeProcess, Proxy, Requests as _, module, number, replicator, request, run, scenario,
    wait_until_within,
};

/// Number of cuts, multiplied by `RUNS`.
const CUTS: u64 = 200;
/// The state has this number of sessions, each with this number of stored answers of this size.
const SESSIONS: u64 = 13;
const ANSWERS: u64 = 8;
const ANSWER_BYTES: usize = 1_000_000;
const DAY_MS: u64 = 24 * 3_600_000;
/// A connection breaks after a random number of bytes below this. Some transfer less than one piece of the image (1
/// MiB), and so make no progress.
const CARRIED_BYTES_MAX: u64 = 4 << 20;
/// Bytes that a broken connection may transfer in vain: a part of a piece, and the unfinished chunk before it.
const IN_VAIN_BYTES_MAX: u64 = (2 << 20) + (64 << 10);
/// Kills the receiver each time that its status was polled this often.
const KILL_AT: u64 = 40;

/// The next random number.
fn next(seed: &mut u64) -> u64 {
    *seed = seed.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
    (*seed ^ (*seed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 8
}

/// Fills the session table with answers that are never acknowledged and can't be compressed.
async fn fill(cluster: &Cluster, seed: &mut u64) -> Result<()> {
    let mut node = cluster.node(0).await?.max_decoding_message_size(4 << 20).max_encoding_message_size(4 << 20);
    for _ in 0..SESSIONS {
        let session = node.session(DAY_MS).await?;
        for sequence in 1..=ANSWERS {
            let bytes: Vec<u8> = (0..ANSWER_BYTES / 8).flat_map(|_| next(seed).to_le_bytes()).collect();
            node.execute(request(&session, sequence, bytes)).await?;
        }
    }
    Ok(())
}

/// The sizes of the images that `replicator snapshot list` finds in a stopped node's folder.
async fn images(node: &NodeProcess) -> Result<Vec<u64>> {
    let data_dir = node.data_dir.display().to_string();
    let listed = run(&replicator(), ["snapshot", "list", "--data-dir", &data_dir, "-o", "json"], &[]).await?;
    let listed = listed.exits(0)?.json()?;
    let sizes = listed["images"].as_array().and_then(|all| all.iter().map(|one| one["data_bytes"].as_u64()).collect());
    sizes.with_context(|| format!("no images in {listed}"))
}

/// The third node starts with an empty folder, and fetches the state over connections that break. Returns how many
/// broke, and how often the node was killed.
async fn take(cluster: &mut Cluster, proxies: &[Proxy], limits: &[u64]) -> Result<(u64, u64)> {
    let count = |of: fn(&Proxy) -> u64| proxies.iter().map(of).sum::<u64>();
    let (cuts, carried) = (count(Proxy::cuts), count(Proxy::bytes_forwarded));
    for (at, limit) in limits.iter().enumerate() {
        proxies[at % proxies.len()].cut_after([*limit]);
    }
    if cluster[2].data_dir.exists() {
        cluster.kill(&[2])?;
        fs::remove_dir_all(&cluster[2].data_dir)?;
    }
    cluster[2].start(&[])?;
    let (mut looks, mut kills) = (0, 0);
    let whole = wait_until_within(8 * DEFAULT_TIMEOUT, "it goes on from the whole state", async || {
        looks += 1;
        let status = cluster.status(2).await;
        let restart = status.ok().and_then(|status| status.restart);
        if let Some(whole) = restart.and_then(|restart| restart.whole_state).filter(|whole| whole.entered) {
            return Ok((vec![whole.bytes], whole.bytes_total));
        }
        if looks % KILL_AT == 0 && kills < 5 {
            cluster.kill(&[2])?;
            kills += 1;
            // An image is either installed completely or not at all. The listing reads only manifests, so the restarted
            // node is what checks the bytes.
            let found = images(&cluster[2]).await?;
            cluster[2].start(&[])?;
            if let Some(&bytes) = found.first() {
                return Ok((found, bytes)); // The transfer was complete, so the new process has none to show.
            }
        }
        anyhow::bail!("{looks} looks")
    })
    .await;
    let (received, total) = whole?;
    ensure!(received == [total] && total > 100_000_000, "{received:?} of {total} bytes");
    let (cuts, carried) = (count(Proxy::cuts) - cuts, count(Proxy::bytes_forwarded) - carried);
    // Killing the receiver breaks connections too.
    let most = total + (cuts + kills + 2) * IN_VAIN_BYTES_MAX;
    ensure!(carried <= most, "{carried} bytes came for {total} with {cuts} cuts and {kills} kills");
    cluster.wait_serves(2).await?;
    cluster.verify().await?;
    Ok((cuts, kills))
}

#[test]
#[ignore = "takes minutes: make faults"]
fn transfer_of_100_mib_resumes_after_random_interruptions() {
    let (runs, first) = (number("RUNS", 1), number("SEED", 1));
    scenario(async |s| {
        s.run_again_by(format!("make faults TEST=transfer_of_100_mib SEED={first} RUNS={runs}"));
        s.may_take(u32::try_from(5 * runs)?);
        let mut cluster = s.prepare_with(3, 0, "[images]\nlog_bytes = 67108864\n").await?;
        let proxies = [Proxy::start(&cluster[0].peer_address).await?, Proxy::start(&cluster[1].peer_address).await?];
        // The third node reaches the others only through the proxies.
        let ways = [0, 1].map(|index| {
            let way = format!("127.0.0.1:{}", proxies[index].port);
            NodeProcess::new(&replicator(), s.dir(), &cluster[index].name, [String::new(), way])
        });
        cluster[2].configure(ways.iter(), "[images]\nlog_bytes = 67108864\n")?;
        cluster.start_all().await?;
        cluster.init(&module("echo"), &[]).await?;
        let (mut seed, began) = (first, Instant::now());
        fill(&cluster, &mut seed).await?;
        for node in ["n1", "n2"] {
            // Takes two images, because the log is purged only up to the older one.
            for _ in 0..2 {
                cluster.replicator(&["snapshot", "take", node]).await?.exits(0)?;
                cluster.client()?.open_session(None).await?;
            }
        }
        println!("the state is there after {:.1} s", began.elapsed().as_secs_f64());
        let (mut cuts, mut kills, mut transfers) = (0, 0, 0);
        while cuts < CUTS * runs {
            let limits: Vec<u64> = (0..70).map(|_| next(&mut seed) % CARRIED_BYTES_MAX).collect();
            let (some, killed) = take(&mut cluster, &proxies, &limits).await?;
            ensure!(some > 0, "nothing was cut");
            (cuts, kills, transfers) = (cuts + some, kills + killed, transfers + 1);
        }
        println!(
            "{transfers} transfers of 100 MiB, cut {cuts} times, their receiver killed {kills} times: all complete and equal, {:.1} s",
            began.elapsed().as_secs_f64()
        );
        Ok(())
    });
}
