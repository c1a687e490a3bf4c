//! Persists Raft votes and the chain protocol's promises, which must be durable before the node responds (safety rule
//! 4).

use futures::{FutureExt, future::BoxFuture};
use replicator_chain::Promise;
use replicator_replication::PromiseStore;
use replicator_storage::StorageError;

use super::{NodeFolder, blocking};

impl PromiseStore for NodeFolder {
    fn vote(&self) -> Option<Vec<u8>> {
        self.dir.vote()
    }

    fn save_vote(&self, vote: Vec<u8>, ceiling: Vec<u8>) -> BoxFuture<'static, Result<(), StorageError>> {
        let folder = self.clone();
        let save = move || folder.dir.save_vote(vote, ceiling).inspect_err(|error| folder.fail_unless_full(error));
        blocking(save).boxed()
    }

    fn promise(&self) -> Promise {
        let (epoch, attempt) = self.dir.meta().seal_attempt.unwrap_or_default();
        Promise { epoch, attempt }
    }

    fn save_promise(&self, promise: Promise) -> BoxFuture<'static, Result<(), StorageError>> {
        let folder = self.clone();
        // Concurrent saves may finish out of order, so never replace a greater promise by a lesser.
        let save = move || {
            folder.update_promises_when_possible(|meta| {
                meta.sealed_epoch = meta.sealed_epoch.max(Some(promise.epoch));
                meta.seal_attempt = meta.seal_attempt.max(Some((promise.epoch, promise.attempt)));
            })
        };
        blocking(save).boxed()
    }
}
