//! Caches the interface (the description of the methods) of the active module.

use std::{
    sync::{Arc, PoisonError, RwLock},
    time::Instant,
};

use replicator_calls::current_state;
use replicator_node::Node;
use replicator_types::ModuleHash;
use statemachine_wire::http::RouteSettings;
use tonic::Status;

use crate::interface::Interface;

/// Caches the interface of the most recently requested module, normally the active module. Clones share the cache.
#[derive(Clone, Default)]
pub struct Application(Arc<RwLock<Option<DescribedModule>>>);

type DescribedModule = (ModuleHash, Arc<ModuleDescription>);

/// A module's interface, as JSON text and parsed.
pub struct ModuleDescription {
    pub text: String,
    /// The parsed description. None if the module doesn't describe its methods.
    pub interface: Option<Interface>,
    /// True if the interface uses 128-bit integers.
    pub(super) has_int128: bool,
}

impl ModuleDescription {
    /// The name of the query that decides whether a user may subscribe to a topic, if the module has one.
    pub(crate) fn topics(&self) -> Option<&str> {
        self.interface.as_ref()?.topics.as_deref()
    }

    /// Whether the module has a method for logins that also decides about bearer tokens. A module that was built with
    /// 0.8 expects only people who log in.
    #[must_use]
    pub fn admits_tokens(&self) -> bool {
        self.interface.as_ref().is_some_and(|interface| interface.admission && interface.logged_in.is_some())
    }

    pub(crate) fn routes(&self) -> Option<&RouteSettings> {
        self.interface.as_ref()?.http.as_ref()
    }
}

impl Application {
    /// Returns the description of the active module, once the node has caught up.
    pub async fn active_description(&self, node: &Node, deadline: Instant) -> Result<Arc<ModuleDescription>, Status> {
        self.description(node, current_state(node, deadline).await?.module).await
    }

    /// Returns the description of `module`, from the cache if possible.
    pub async fn description(&self, node: &Node, module: ModuleHash) -> Result<Arc<ModuleDescription>, Status> {
        let known = self.0.read().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some((_, known)) = known.filter(|(known, _)| *known == module) {
            return Ok(known);
        }
        let described = node.modules.interface(module).await.map_err(|error| Status::internal(error.to_string()))?;
        // Fail closed: a missing file must not be mistaken for a module without access rules.
        let text =
            described.ok_or_else(|| Status::unavailable("this node lacks the module's file; try another node"))?;
        let interface = Interface::read(&text).map_err(|error| Status::internal(format!("{error:#}")))?;
        // In JSON schemas, schemars gives 128-bit integers the format `int128` or `uint128`.
        let has_int128 = text.contains("int128\"");
        let known = Arc::new(ModuleDescription { text, interface, has_int128 });
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some((module, known.clone()));
        Ok(known)
    }
}
