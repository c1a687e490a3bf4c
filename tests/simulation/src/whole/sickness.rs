//! Claims about planned changes beside a sick follower: no accepted change stops the writes, and a node that serves
//! nobody isn't ready.

use std::time::Duration;

use replicator_client::proto as pb;
use tokio::time::sleep;

use super::{
    disk,
    host::{self, client_address},
    operator::Result,
    placement::status,
    timing::{STEP_MAX, Stage, open},
};
use crate::{events::tell, node::name, run::World as _};

const SECOND: Duration = Duration::from_secs(1);
/// How long a flush takes on a disk that hangs.
const HANG_MS: u64 = 3_600_000;

/// For three replicas. The disk of one follower hangs, and later it is full.
pub(super) fn no_change_depends_on_a_stuck_follower(stage: &mut Stage) {
    for hangs in [true, false] {
        let [primary, healthy, sick] = roles(stage);
        tell(format!("the disk of {} {}", name(sick), if hangs { "hangs" } else { "is full" }));
        match hangs {
            true => disk::set_flush_ms(sick, HANG_MS, HANG_MS),
            false => disk::fill_for(sick, 10 * STEP_MAX, true),
        }
        let removal = pb::RemoveNodeRequest { node_id: name(healthy) };
        let is_removed = stage.call(async move |client| {
            Ok(client.admin(&client_address(primary)).await?.remove_node(removal).await.is_ok())
        });
        write(stage, primary);
        assert!(!is_removed, "{} is removed, although all writes then need {}", name(healthy), name(sick));
        let transfer = pb::TransferPrimaryRequest { node_id: name(sick) };
        let is_moved = stage.call(async move |client| {
            Ok(client.admin(&client_address(healthy)).await?.transfer_primary(transfer).await.is_ok())
        });
        assert!(!is_moved, "{} has become the primary", name(sick));
        write(stage, healthy);
        let ready = [primary, healthy, sick].map(|at| status(stage, at).unready.is_some_and(|why| why.is_empty()));
        assert_eq!(ready, [true, true, false], "the readiness of the primary and both followers");
        disk::set_flush_ms(sick, 0, 0);
        disk::make_room(sick);
        stage.cluster.crash(sick, SECOND, false);
        stage.wait_ready();
    }
}

/// For three replicas. Each follower has a slow disk once, and the primary stops.
pub(super) fn stopping_primary_chooses_the_fast_disk(stage: &mut Stage) {
    for is_first_slow in [true, false] {
        let [primary, first, second] = roles(stage);
        let (slow, fast) = if is_first_slow { (first, second) } else { (second, first) };
        disk::set_flush_ms(slow, 300, 300);
        for _ in 0..5 {
            write(stage, primary);
            stage.cluster.run_for(SECOND);
        }
        host::terminate(primary);
        stage.cluster.run_for(3 * SECOND);
        assert_eq!(status(stage, fast).primary_node_id, name(fast), "the successor");
        assert_eq!(stage.cluster.abrupt_stops, 0, "primaries that have stopped without a successor");
        disk::set_flush_ms(slow, 0, 0);
        stage.wait_ready();
    }
}

/// Returns the hosts of the primary and of both followers.
fn roles(stage: &mut Stage) -> [usize; 3] {
    assert_eq!(stage.settings.hosts(), 3, "this claim needs a seed with three nodes");
    let primary = stage.primary().0;
    [0, 1, 2].map(|step| (primary + step) % 3)
}

/// Repeats a write at a host until it succeeds. Fails the run if that takes too long.
fn write(stage: &mut Stage, at: usize) {
    stage.call(async move |client| {
        let attempt = async || -> Result<_> { open(&mut client.node(&client_address(at)).await?, STEP_MAX).await };
        while attempt().await.is_err() {
            sleep(SECOND / 10).await;
        }
        Ok(())
    });
}
