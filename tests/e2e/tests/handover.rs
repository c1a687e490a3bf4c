//! Tests planned changes under load. A transfer of the primary role and a removal succeed at the first attempt, and
//! cause no refused call, even for clients that ask a single node.

use anyhow::{Result, ensure};
use replicator_client::Consistency;
use replicator_tests::{Cluster, MODES, Residents, module, scenario};

/// How many writes and reads each node must answer before and after a change.
const ADVANCE: u64 = 20;

/// Runs `replicator member` with these arguments, and checks that the nodes `staying` refuse no call meanwhile.
async fn change_under_load(cluster: &Cluster, staying: &[usize], [change, name]: [&str; 2]) -> Result<()> {
    let mut residents = Residents::start_at(cluster, staying, Consistency::Linearizable).await?;
    residents.advance(staying, ADVANCE, ADVANCE).await?;
    cluster.replicator(&["member", change, name]).await?.exits(0)?;
    residents.advance(staying, ADVANCE, ADVANCE).await?;
    let refused = residents.failures();
    ensure!(refused == 0, "{refused} calls were refused during `member {change} {name}`");
    residents.settle_at(cluster, staying).await
}

#[test]
#[ignore = "depends on speed: make test-release"]
fn primary_transfer_refuses_no_call() {
    scenario(async |s| {
        s.turn()?;
        for mode in MODES {
            let cluster = s.cluster_by(mode, "", &module("counter"), &[]).await?;
            let all: Vec<usize> = cluster.replicas().collect();
            for _ in 0..4 {
                let next = (cluster.wait_primary().await? + 1) % all.len();
                let name = &cluster[next].name;
                change_under_load(&cluster, &all, ["transfer", name]).await?;
                ensure!(cluster.wait_primary().await? == next, "{mode}: {name} isn't the primary after the transfer");
            }
            cluster.verify().await?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "depends on speed: make test-release"]
fn member_removal_refuses_no_call_at_remaining_nodes() {
    scenario(async |s| {
        s.turn()?;
        let mut cluster = s.chain(4, 1, "backups-first", &module("counter")).await?;
        let mut staying: Vec<usize> = cluster.replicas().collect();
        // A chain is ordered by ports. Removes the primary, and then the tail of the remaining chain.
        for place in [0, 2] {
            let leaving = staying.remove(place);
            change_under_load(&cluster, &staying, ["remove", &cluster[leaving].name]).await?;
            cluster[leaving].kill()?;
        }
        cluster.verify_some(2).await?;
        Ok(())
    });
}
