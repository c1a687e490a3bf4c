//! Tests the state machine through its public interface: hostile guests, rollbacks, sessions, time, queries, pushes,
//! and upgrades of modules and of the engine.

mod boundaries;
mod checkpoints;
mod corpus;
mod frames;
mod genesis;
mod harness;
mod hostile;
mod images;
mod limits;
mod load;
mod logins;
mod notes;
mod other_languages;
mod pages;
mod pipe;
mod presenter;
mod programs;
mod pushes;
mod queries;
mod recorded;
mod rehearsal;
mod rollback;
mod sessions;
mod setup;
mod swap;
mod timers;
mod upgrade;
mod users;
