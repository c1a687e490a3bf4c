//! A node as a web server and as a web client: the HTTP API and the module's page, logins, and the requests that the
//! module makes to other servers. It uses only the node's public calls.

pub mod browsers;
pub mod client;
pub mod credentials;
pub mod fetches;
pub mod http;
pub mod interface;
pub mod origins;
pub mod page;
mod site;
pub mod users;

use replicator_calls::{
    CLIENT_MESSAGE_BYTES_MAX, DEADLINE, DEADLINE_MAX, access, errors, live, memory, query, subscribe,
};
