//! Holds the feature level of a new cluster, as during an upgrade, and lets it rise later.
//!
//! No hold keeps a cluster below the level floor, so these nodes get a floor below this program's level.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use replicator_client::{Client, proto as pb};
use replicator_types::FEATURE_LEVEL;
use tokio::time::sleep;

use super::{
    host::{Settings, client_address},
    operator::{Result, within_time},
};
use crate::{
    events::{count, fail, tell},
    node::name,
};

/// The level floor of a cluster that begins with a hold, and so the level at which it is held.
pub(super) const HELD_LEVEL: u8 = FEATURE_LEVEL - 1;

/// Whether nodes hold the level, and no operator has begun to finish the upgrade.
static IS_HELD: AtomicBool = AtomicBool::new(false);
/// Whether a node has reached this program's level.
static IS_FINISHED: AtomicBool = AtomicBool::new(false);

/// Checks the feature level that a host has applied.
pub(super) fn on_level(host: usize, level: u8) {
    if level > HELD_LEVEL && IS_HELD.load(Relaxed) {
        fail(&format!("{} has feature level {level}, and the upgrade is held", name(host)));
    }
    IS_FINISHED.fetch_or(level == FEATURE_LEVEL, Relaxed);
}

/// Holds the level at two hosts, as one of them may lose its disk. Call this before the cluster is founded.
pub(super) async fn hold(client: &Client, settings: Settings) -> Result<()> {
    let first = settings.draw_replica();
    for at in [first, (first + 1) % settings.hosts()] {
        set_hold(client, at, true).await?;
    }
    IS_HELD.store(true, Relaxed);
    tell("the upgrade is held");
    count("held_upgrades", 1);
    Ok(())
}

/// Lets the level rise, if it is held, and waits until it has risen.
pub(super) async fn finish(client: &Client, settings: Settings) {
    if IS_HELD.swap(false, Relaxed) {
        tell("the upgrade is no longer held");
        for at in 0..settings.hosts() {
            while within_time(set_hold(client, at, false)).await.is_err() {
                sleep(Duration::from_millis(500)).await;
            }
        }
    }
    while !IS_FINISHED.load(Relaxed) {
        sleep(Duration::from_millis(100)).await;
    }
}

async fn set_hold(client: &Client, at: usize, hold: bool) -> Result<()> {
    client.admin(&client_address(at)).await?.hold_upgrade(pb::HoldUpgradeRequest { hold }).await?;
    Ok(())
}
