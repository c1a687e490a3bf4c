//! Checks that a module fits this node's configuration and the programs of the cluster. A module that can't be read
//! passes, because its activation reports that.

use replicator_types::ModuleHash;
use replicator_web::interface::OUTDATED_ROUTES;
use tonic::Status;

use super::{AdminApi, refused};

/// The feature level that no node of 0.8 knows.
const LEVEL: u8 = 7;

impl AdminApi {
    pub(super) async fn check_activation(&self, module: ModuleHash) -> Result<(), Status> {
        self.check_signatures(module).await?;
        self.check_token_admission(module).await?;
        // Below this level, nodes of 0.8 may still serve such routes.
        match self.check_routes(module).await {
            Err(error) if self.node.modules.wait_for_level(LEVEL).await >= LEVEL => Err(error),
            _ => Ok(()),
        }
    }

    /// Fails if `module` has routes that this node doesn't serve.
    pub(super) async fn check_routes(&self, module: ModuleHash) -> Result<(), Status> {
        let described = self.application.description(&self.node, module).await.ok();
        match described.as_ref().and_then(|described| described.interface.as_ref()) {
            Some(interface) if interface.has_outdated_routes() => Err(refused(OUTDATED_ROUTES)),
            _ => Ok(()),
        }
    }

    /// Fails if a `[[webhook]]` table of this node demands a signature for something that `module` would run unsigned.
    pub(super) async fn check_signatures(&self, module: ModuleHash) -> Result<(), Status> {
        let tables = &self.node.config().access.webhooks;
        if tables.is_empty() {
            return Ok(());
        }
        let described = self.application.description(&self.node, module).await.ok();
        described.and_then(|described| described.find_undeclared(tables)).map_or(Ok(()), |why| Err(refused(why)))
    }

    /// Fails if `module` decides about the providers' tokens, while a node may run a program that never asks it.
    async fn check_token_admission(&self, module: ModuleHash) -> Result<(), Status> {
        let admits_tokens = !self.node.config().access.logins.is_empty()
            && self.application.description(&self.node, module).await.is_ok_and(|described| described.admits_tokens());
        match admits_tokens && self.node.modules.wait_for_level(LEVEL).await < LEVEL {
            true => Err(refused(format!(
                "the module's `loggedIn` or #[logged_in] needs feature level {LEVEL}, because nodes of 0.8 let tokens \
                 pass it by. Upgrade all nodes, and end a hold with `replicator upgrade --finish`. Nothing was done"
            ))),
            false => Ok(()),
        }
    }
}
