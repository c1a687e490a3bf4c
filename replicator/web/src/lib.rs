//! A node's HTTP server and client: the HTTP API, the module's web page, logins, and *fetches* (the module's outgoing
//! HTTP requests). Uses only the node's public API.

pub mod browsers;
pub mod client;
pub mod credentials;
pub mod fetches;
pub mod http;
pub mod interface;
pub mod origins;
pub mod page;
pub mod passwords;
mod site;
pub mod users;

use replicator_calls::{
    CLIENT_MESSAGE_BYTES_MAX, DEADLINE, DEADLINE_MAX, access, errors, faults::Audience, live, memory, query, subscribe,
};
