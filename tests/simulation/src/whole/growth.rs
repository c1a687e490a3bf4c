//! Grows a cluster from one node, as operators do. No node has `peers` in its configuration.

use std::time::Duration;

use replicator_client::{Client, proto as pb};
use tokio::time::sleep;

use super::{
    clients,
    host::{Settings, client_address},
    operator::{self, Result},
    placement::restart_with,
    timing::Stage,
};
use crate::{
    events::{count, one_in, random, tell},
    network,
    node::name,
    run::World as _,
};

const RETRY: Duration = Duration::from_millis(100);

/// Begins to add the next host, by `AddNode` or by `join`, and returns at about the time of the first request.
/// Returns true if the new node has `join` in its configuration.
pub(super) fn add_next_node(stage: &mut Stage) -> bool {
    let (new, settings) = (stage.members, stage.settings);
    let (contact, has_join) = (random(0..=new as u64 - 1) as usize, one_in(2));
    stage.members += 1;
    if has_join {
        tell(format!("{} restarts with the address of {} in `join`", name(new), name(contact)));
        count("joins", 1);
        restart_with(stage, new, &format!("join = \"{}\"\n", network::address(contact)));
        stage.cluster.run_for(Duration::from_millis(1_300)); // The node starts after a second, and asks 300 ms later.
    } else {
        ask_to_add(settings, new, contact);
    }
    has_join
}

/// Asks the host `contact` to add the host `new`, until that succeeds.
pub(super) fn ask_to_add(settings: Settings, new: usize, contact: usize) {
    tell(format!("{} is asked to add {}", name(contact), name(new)));
    count("additions", 1);
    clients::spawn(async move || {
        let client = clients::connect(settings);
        while let Err(error) = add_node(&client, new, contact).await {
            tell(format!("{} isn't added yet: {error}", name(new)));
            sleep(RETRY).await;
        }
    });
}

async fn add_node(client: &Client, new: usize, contact: usize) -> Result<()> {
    let node = Some(operator::describe_member(client, new).await?);
    client.admin(&client_address(contact)).await?.add_node(pb::AddNodeRequest { node }).await?;
    Ok(())
}
