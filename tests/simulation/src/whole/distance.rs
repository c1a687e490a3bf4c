//! Claims about far nodes, thin links and slow disks: a cluster gets slower, and nothing else changes.
//!
//! In each claim, clients that try no call again write and read all the time.

use std::time::Duration;

use replicator_client::proto as pb;
use tokio::time::Instant;

use super::{
    disk,
    host::{self, client_address},
    operator,
    timing::{STEP_MAX, Stage, add, get, open},
};
use crate::{events::tell, links, network, node::name, run::World as _};

/// The time of each flush while calls are measured.
const FLUSH_MS: u64 = 5;
/// Nearly the largest request that the default limits allow.
const LARGE_BYTES: u64 = 1_000_000;

/// The round trip jumps from that of one room to 800 ms, and returns in steps.
pub(super) fn distance_costs_only_round_trips(stage: &mut Stage) {
    let (before, hops) = (stage.primary(), hops(stage));
    set_flush_ms(stage, FLUSH_MS);
    stage.pin_clients(0..stage.settings.replicas);
    for round_trip_ms in [800, 200, 80] {
        links::set_round_trip(None, stage.settings.hosts(), round_trip_ms);
        let (write, read) = measure_calls(stage, before.0);
        tell(format!("a write takes {write:?}, and a read {read:?}"));
        let travel = Duration::from_millis(round_trip_ms) * hops;
        let allowed = travel..=travel * 12 / 10 + Duration::from_millis(FLUSH_MS) * hops;
        assert!(allowed.contains(&write), "a write takes {write:?} at {round_trip_ms} ms");
        assert!(read <= travel * 12 / 10, "a read takes {read:?} at {round_trip_ms} ms");
        assert_eq!(stage.primary(), before, "the primary and its epoch");
    }
}

/// The write enters at the primary, and then at a node that forwards it.
pub(super) fn large_write_on_thin_links_keeps_the_primary(stage: &mut Stage) {
    let (before, settings, kb_per_s) = (stage.primary(), stage.settings, 500);
    stage.pin_clients([before.0]);
    links::set_round_trip(None, settings.hosts(), 20);
    links::set_bandwidth(None, settings.hosts(), kb_per_s);
    for forwardings in [0, 1] {
        let at = (before.0 + forwardings as usize) % settings.replicas;
        let took = stage.call(async move |client| {
            let node = &mut client.node(&client_address(at)).await?;
            let (session, began) = (open(node, STEP_MAX).await?, Instant::now());
            let request = vec![0xff; LARGE_BYTES as usize].into();
            node.execute(pb::ExecuteRequest { request, ..add(&session, 1) }).await?;
            Ok(began.elapsed())
        });
        let crossing = Duration::from_millis(LARGE_BYTES / kb_per_s) * (hops(stage) + forwardings);
        assert!((crossing..crossing * 12 / 10).contains(&took), "the write at {} takes {took:?}", name(at));
        assert_eq!(stage.primary(), before, "the primary and its epoch");
    }
}

/// For chains. The primary's busiest connections die one by one, first that for entries. The pings of HTTP/2 would find
/// them only after 20 to 65 s.
pub(super) fn chain_replaces_a_dead_connection(stage: &mut Stage) {
    let replicas = stage.settings.replicas;
    let try_write = |stage: &mut Stage, at: usize| {
        stage.call(async move |client| {
            let write = async {
                let node = &mut client.node(&client_address(at)).await.ok()?;
                let (session, request) = (open(node, STEP_MAX).await.ok()?, vec![0xff; 100_000].into());
                node.execute(pb::ExecuteRequest { request, ..add(&session, 1) }).await.ok()
            };
            Ok(matches!(tokio::time::timeout(Duration::from_secs(1), write).await, Ok(Some(_))))
        })
    };
    for rank in 0..3 {
        let primary = stage.primary().0;
        network::forget_connection(primary, replicas, rank, || {
            assert!(try_write(stage, primary), "a write before connection {rank} dies");
            stage.cluster.run_for(Duration::from_secs(1));
        });
        tell(format!("connection {rank} of {} dies", name(primary)));
        let is_written = try_write(stage, primary);
        assert!(rank > 0 || !is_written, "the entries didn't use the dead connection");
        stage.cluster.run_for(Duration::from_secs(10));
        assert_eq!(stage.chain().members.len(), replicas, "the length after connection {rank} has died");
        assert!(try_write(stage, primary), "a write after connection {rank} has died");
    }
    // The connection for entries dies while another order of the chain leaves it idle.
    let chain = stage.chain();
    let [primary, successor] = [0, 1].map(|place| {
        (0..replicas).find(|host| name(*host) == chain.members[place].node_id).expect("a member is a replica")
    });
    network::forget_connection(primary, replicas, 0, || {
        assert!(try_write(stage, primary), "a write before the connection is idle");
        stage.transfer(successor);
        stage.cluster.run_for(Duration::from_secs(3));
    });
    stage.cluster.run_for(Duration::from_secs(10));
    stage.transfer(primary);
    assert_eq!(stage.chain().members[1].node_id, name(successor), "the successor");
    assert!(try_write(stage, primary), "a write after an idle connection has died");
}

/// The primary is moved, stopped and removed, each at the first attempt.
pub(super) fn primary_leaves_despite_distance_and_slow_disks(stage: &mut Stage) {
    const LEAVING: usize = 1;
    let transfer = |stage: &mut Stage, to: usize| {
        stage.transfer(to);
        assert_eq!(confirm_primary(stage), to, "the primary after a transfer");
    };
    // A change of this chain takes about six round trips and eight flushes, which is more than the default deadline.
    stage.deadline = stage.settings.is_chain.then_some(Duration::from_secs(20));
    stage.pin_clients([0, 0, 2, 2]);
    links::set_round_trip(None, stage.settings.hosts(), 800);
    set_flush_ms(stage, 700);
    stage.cluster.run_for(Duration::from_secs(3));
    transfer(stage, LEAVING);

    tell("the primary is told to stop");
    host::terminate(LEAVING);
    assert!(stage.cluster.wait_until(STEP_MAX, || !network::is_listening(LEAVING)), "the primary doesn't stop");
    assert_eq!(stage.cluster.abrupt_stops, 0, "the primary has stopped without handing over");
    stage.wait_ready();
    transfer(stage, LEAVING);

    tell("the primary is removed");
    if !stage.settings.is_chain {
        transfer(stage, 0); // As `member remove` does.
    }
    stage.call(async |client| {
        let request = pb::RemoveNodeRequest { node_id: name(LEAVING) };
        Ok(client.admin(&client_address(0)).await?.remove_node(request).await?)
    });
    assert_ne!(confirm_primary(stage), LEAVING, "the primary after its removal");
}

/// For majority mode. The successor is behind when the transfer begins: it has just started, or its disk is slow.
pub(super) fn transfer_waits_for_a_lagging_successor(stage: &mut Stage) {
    let first = stage.primary().0;
    let next = (first + 1) % stage.settings.replicas;
    let transfer_and_return = |stage: &mut Stage| {
        for to in [next, first] {
            stage.transfer(to);
            assert_eq!(confirm_primary(stage), to, "the primary after a transfer");
        }
    };
    stage.deadline = Some(STEP_MAX);
    stage.pin_clients([first]);
    set_flush_ms(stage, 100); // Fewer calls fit into a second, so the claim needs less computing time.
    for flush_ms in [100, 1_500] {
        tell(format!("{} starts again, and takes {flush_ms} ms for each flush", name(next)));
        disk::set_flush_ms(next, flush_ms, flush_ms);
        stage.cluster.crash(next, Duration::from_secs(2), false);
        stage.wait_ready();
        transfer_and_return(stage);
        stage.cluster.run_for(Duration::from_millis(4 * flush_ms));
        transfer_and_return(stage);
    }
}

/// A transfer needs writes of `meta`. It would wait for any work that has piled up at the disks in a minute.
pub(super) fn no_work_piles_up_at_slow_disks(stage: &mut Stage) {
    let flush_ms = 2_000;
    stage.deadline = Some(STEP_MAX);
    stage.pin_clients([0]);
    set_flush_ms(stage, flush_ms);
    stage.cluster.run_for(Duration::from_secs(60));
    let (next, began) = ((stage.primary().0 + 1) % stage.settings.replicas, Instant::now());
    stage.call(async move |client| operator::transfer_primary(&client, next).await);
    assert_eq!(confirm_primary(stage), next, "the primary after a transfer");
    // Eight flushes for the change of a chain, and three for each peer's log length that is being stored.
    assert!(began.elapsed() <= Duration::from_millis(14 * flush_ms), "the transfer takes {:?}", began.elapsed());
}

/// Returns the host of the primary, after it has confirmed a read.
fn confirm_primary(stage: &mut Stage) -> usize {
    let read = get(pb::Consistency::Linearizable);
    stage.call(async |client| Ok(client.node(&client_address(0)).await?.query(read).await?));
    stage.primary().0
}

/// Returns the longest of some writes at a node, and the longest of some linearizable reads.
fn measure_calls(stage: &mut Stage, at: usize) -> (Duration, Duration) {
    stage.call(async move |client| {
        let node = &mut client.node(&client_address(at)).await?;
        let (session, mut write, mut read) = (open(node, STEP_MAX).await?, Duration::ZERO, Duration::ZERO);
        for sequence in 1..=3 {
            let began = Instant::now();
            node.execute(add(&session, sequence)).await?;
            let written = Instant::now();
            node.query(get(pb::Consistency::Linearizable)).await?;
            (write, read) = (write.max(written - began), read.max(written.elapsed()));
        }
        Ok((write, read))
    })
}

/// Returns how many links an entry passes, one after the other, before it is committed.
const fn hops(stage: &Stage) -> u32 {
    if stage.settings.is_chain { stage.settings.replicas as u32 - 1 } else { 1 }
}

fn set_flush_ms(stage: &Stage, flush_ms: u64) {
    (0..stage.settings.hosts()).for_each(|host| disk::set_flush_ms(host, flush_ms, flush_ms));
}
