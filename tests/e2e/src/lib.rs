//! End-to-end tests with clusters of real processes on this machine, whose nodes are killed, paused, damaged or given
//! wrong data.
//!
//! Each test runs in a [`scenario`], which gives it a folder. If it fails, the folder with the nodes' logs is kept, and
//! its path is printed with the command that repeats the test. Nodes run the built programs from the target folder, on
//! free ports of 127.0.0.1, and always end with the test. At most one cluster per core runs at a time, also across test
//! processes, because more of them would delay each other's elections.
//!
//! Tests wait for conditions ([`wait_until`]) and never for a certain time. Time limits are for one step, and not for
//! a whole command or test.

mod attempts;
mod browser;
mod cluster;
mod command;
mod disks;
mod links;
mod load;
mod old;
mod programs;
mod progress;
mod residents;
mod sandbox;
mod scenario;
mod street;
mod wire;

// This dependency only selects features; see Cargo.toml.
pub use attempts::until_reached;
pub use browser::{Browser, Device, Tab};
pub use cluster::Cluster;
pub use command::{CommandOutput, command_with, run, run_command, run_with};
pub use disks::{Blackout, Mode, SYNC_TIME, number};
pub use forgetful::{Disk, PowerLoss, Unsynced};
pub use links::Links;
pub use load::{Load, advance, settle};
pub use old::OldHistory;
pub use programs::{cache_dir, chat, find_program, laboratory, module, python, replicator, source, wrong_replicator};
pub use progress::{wait_until, wait_until_within, wait_while_advancing, wait_while_growing};
use regex as _;
pub use replicator_cluster::{DEFAULT_TIMEOUT, NodeProcess, Proxy, free_ports};
pub use residents::Residents;
pub use sandbox::without_userfaultfd;
pub use scenario::{MODES, Scenario, scenario};
pub use street::{Address, Way};
pub use test_harness::SmallDisk;
pub use test_provider::{Habits, LoginPage, Provider, read_http_request};
pub use wire::{RawNode, Requests, last_sequence, metadata, reason, request, within};
