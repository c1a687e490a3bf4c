//! Tests all requests, queries and refusals of the chat module, as clients see them.

mod accounts;
mod admission;
mod capacity;
mod changes;
mod conversations;
mod devices;
mod feed;
mod files;
mod groups;
mod hostile;
mod messages;
mod notices;
mod notifications;
mod queries;
mod settings;
mod showing;
mod snapshot;
mod versions;
mod world;
