//! The configuration group: a small Raft group of all replicas and witnesses that stores the chain's configuration.

use futures::{FutureExt, future::BoxFuture};
use replicator_chain::ConfigurationCommand;
use replicator_types::codec;
use tokio::sync::mpsc::UnboundedSender;

use super::Input;
use crate::{ApplySink, CommittedEntry};

/// Forwards the configuration group's committed commands to the chain driver, which applies them to its configuration
/// record.
pub(super) struct GroupSink(pub(super) UnboundedSender<Input>);

impl ApplySink for GroupSink {
    fn apply(&self, batch: Vec<CommittedEntry>) -> BoxFuture<'static, ()> {
        for (position, entry) in batch {
            let Some(entry) = entry else { continue };
            match codec::decode::<ConfigurationCommand>(&entry) {
                Ok(command) => {
                    tracing::debug!(%position, ?command, "the configuration group has decided");
                    let _ = self.0.send(Input::Decided(position, command));
                }
                // A newer release wrote this entry. Skipping it would make the nodes' configuration records diverge.
                Err(error) => {
                    let what = format!("the configuration group's entry {position} can't be read: {error}");
                    let _ = self.0.send(Input::Failed(what));
                    return std::future::pending().boxed();
                }
            }
        }
        std::future::ready(()).boxed()
    }
}
