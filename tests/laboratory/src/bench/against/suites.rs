//! The loads of `laboratory compare`, grouped into suites by wasm module. Each suite runs on fresh clusters.

use std::path::Path;

use anyhow::Context as _;
use bytes::Bytes;
use replicator_client::Consistency;
use replicator_dev::local_cluster::module_beside;

use crate::bench::{
    bank::Accounts,
    typescript,
    work::{Load, Work},
};

/// The files of the bank in TypeScript.
const BANK_SOURCES: [(&str, &str); 2] = [
    ("app.ts", include_str!("../../../../modules/bank/app.ts")),
    ("migrations/001_bank.sql", include_str!("../../../../modules/bank/migrations/001_bank.sql")),
];

/// A wasm module and the benchmark loads that run on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Suite {
    RustBank,
    TypeScriptBank,
    Echo,
}

impl Suite {
    pub(super) const ALL: [Self; 3] = [Self::RustBank, Self::TypeScriptBank, Self::Echo];

    /// Returns the suite's loads with their names, which are unique across all suites.
    pub(super) fn loads(self, seconds: f64) -> Vec<(String, Load)> {
        let (prefix, loads) = match self {
            Self::RustBank => ("Rust bank, ", bank_loads(seconds)),
            Self::TypeScriptBank => ("TypeScript bank, ", bank_loads(seconds)),
            Self::Echo => ("", echo_loads(seconds)),
        };
        loads.into_iter().map(|(name, load)| (format!("{prefix}{name}"), load)).collect()
    }

    /// The write workload that warms a system up before this suite.
    pub(super) const fn warm_up_work(self) -> Work {
        match self {
            Self::RustBank | Self::TypeScriptBank => Work::Bank(Accounts::Even),
            Self::Echo => Work::Bytes(128),
        }
    }

    /// Returns this suite's wasm module as shipped with, or built by, the replicator executable `program`.
    pub(super) async fn module(self, program: &Path) -> anyhow::Result<Bytes> {
        let name = match self {
            Self::RustBank => "bank",
            Self::TypeScriptBank => return typescript::build(program, &BANK_SOURCES, None).await,
            Self::Echo => "echo",
        };
        module_beside(program, name)?.with_context(|| {
            format!("{name}.wasm is not in a folder `modules` beside {}; `make` builds it", program.display())
        })
    }
}

fn bank_loads(seconds: f64) -> Vec<(&'static str, Load)> {
    let transfers = |clients, accounts| Work::Bank(accounts).comparable_load(clients, seconds);
    let look_ups = |clients| Load { query: Some(Consistency::Linearizable), ..transfers(clients, Accounts::Even) };
    let pages = || Load { work: Work::Bank(Accounts::Pages), ..look_ups(64) };
    let in_session = |load| Load { query: Some(Consistency::Session), ..load };
    let shared = |load| Load { connections: 4, ..load };
    vec![
        ("even transfers, 64 clients", transfers(64, Accounts::Even)),
        ("even transfers, 1 client", transfers(1, Accounts::Even)),
        ("even transfers, 1,024 clients", transfers(1_024, Accounts::Even)),
        ("look-ups, 64 clients", look_ups(64)),
        ("look-ups, 1 client", look_ups(1)),
        ("session look-ups, 64 clients", in_session(look_ups(64))),
        ("session look-ups, 1 client", in_session(look_ups(1))),
        ("nine look-ups to a transfer, 64 clients", Load { write_period: Some(10), ..look_ups(64) }),
        ("one look-up to a transfer, 64 clients", Load { write_period: Some(2), ..look_ups(64) }),
        ("pages of 50 rows, 64 clients", pages()),
        ("pages beside a writer, 64 clients", Load { has_lone_writer: true, ..pages() }),
        ("transfers, 64 on 4 connections", shared(transfers(64, Accounts::Even))),
        ("look-ups, 64 on 4 connections", shared(look_ups(64))),
        ("pages, 64 on 4 connections", shared(pages())),
        // Last, because the dead rows of hot accounts could slow PostgreSQL's other loads.
        ("hot transfers, 64 clients", transfers(64, Accounts::Hot)),
    ]
}

fn echo_loads(seconds: f64) -> Vec<(&'static str, Load)> {
    let writes = |clients, bytes| Load::new(clients, seconds, Work::Bytes(bytes));
    let reads = || Load { query: Some(Consistency::Linearizable), ..writes(64, 128) };
    vec![
        ("writes, 1,024 clients, stream", writes(1_024, 128)),
        ("writes, 64 clients, stream", writes(64, 128)),
        ("writes, 1 client, stream", writes(1, 128)),
        ("writes, 1,024 clients, unary", Load { unary: true, ..writes(1_024, 128) }),
        ("writes, 64 clients, unary", Load { unary: true, ..writes(64, 128) }),
        ("reads, 64 clients, stream", reads()),
        ("reads, 64 clients, unary", Load { unary: true, ..reads() }),
        ("nine reads to a write, 64 clients", Load { write_period: Some(10), ..reads() }),
        ("writes of 4 KiB, 64 clients", writes(64, 4 << 10)),
        ("writes of 64 KiB, 64 clients", writes(64, 64 << 10)),
    ]
}
