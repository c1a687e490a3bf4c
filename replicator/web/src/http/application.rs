//! The active module's description of itself, read once for each module.

use std::sync::{Arc, PoisonError, RwLock};

use replicator_node::{Node, NodeError};
use replicator_proto::replicator::v1 as pb;
use replicator_types::ModuleHash;
use tonic::Status;

use crate::{errors, interface::Interface};

/// Caches the active module's description of its methods. Clones share the cache.
#[derive(Clone, Default)]
pub struct Application(Arc<RwLock<Option<DescribedModule>>>);

/// A module, and its description.
type DescribedModule = (ModuleHash, Arc<ModuleDescription>);

/// A module's description, as text and parsed.
pub struct ModuleDescription {
    pub text: String,
    /// The parsed description. None if the module doesn't describe its methods.
    pub interface: Option<Interface>,
    /// Whether the module has integers of more than 64 bits.
    pub(super) has_int128: bool,
}

impl ModuleDescription {
    /// The name of the query that decides whether a user may subscribe to a topic, if the module has one.
    pub(crate) fn topics(&self) -> Option<&str> {
        self.interface.as_ref()?.topics.as_deref()
    }

    /// The name of the method that gets the profiles of users who log in, if the module has one.
    pub(crate) fn logged_in(&self) -> Option<&str> {
        self.interface.as_ref()?.logged_in.as_deref()
    }
}

/// The active module, or an error if there is none.
pub(super) fn active_module(node: &Node) -> Result<ModuleHash, pb::Error> {
    let active = node.requests.applied().borrow().active_module();
    let none = || NodeError::NotReady("this node runs no module now".to_owned());
    active.ok_or_else(|| errors::error_with_details(node, node.requests.lineage().err().unwrap_or_else(none)))
}

impl Application {
    /// Returns the active module with its description, which it reads only once.
    pub async fn active_description(&self, node: &Node) -> Result<DescribedModule, Status> {
        let active = active_module(node)?;
        let known = self.0.read().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(known) = known.filter(|(module, _)| *module == active) {
            return Ok(known);
        }
        let described = node.modules.interface(active).await.map_err(|error| Status::internal(error.to_string()))?;
        let text = described.unwrap_or_default();
        let interface = Interface::read(&text).map_err(|error| Status::internal(format!("{error:#}")))?;
        // In JSON schemas, schemars gives 128-bit integers the format `int128` or `uint128`.
        let has_int128 = text.contains("int128\"");
        let known = (active, Arc::new(ModuleDescription { text, interface, has_int128 }));
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(known.clone());
        Ok(known)
    }
}
