//! The requests that the benchmarks send to the test modules.

use std::fmt::Write as _;

use bytes::Bytes;
use replicator_bench::{
    load::{self, Workload},
    payload::Payload,
    random::SeededRandom,
    template::Template,
};

use super::bank::{self, Accounts};

pub(super) type Load = load::Load<Work>;

/// The kind of requests that a load sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    /// Requests of this many random bytes.
    Bytes(usize),
    /// Write requests of `len` bytes, each to a random block of the module `blocks`.
    Blocks { len: usize, blocks: u64 },
    /// Requests that write to random blocks and then trap.
    Traps { blocks: u64 },
    /// CPU-bound requests that loop this many times in the module `blocks`.
    Spin(u64),
    /// Calls of the module `bank`: writes are transfers, and queries read a balance or a page of accounts.
    Bank(Accounts),
    /// Calls of a service, generated from a template.
    Template(&'static Template),
}

impl Work {
    /// Like `Load::new`, but each client of the bank gets its own connection, as PostgreSQL requires.
    pub(super) fn comparable_load(self, clients: usize, seconds: f64) -> Load {
        let load = Load::new(clients, seconds, self);
        if matches!(self, Self::Bank(_)) { Load { connections: clients, ..load } } else { load }
    }
}

impl Workload for Work {
    fn request(self, random: &mut SeededRandom, is_query: bool) -> Bytes {
        match self {
            Self::Bytes(len) => Payload::Random(len).request(random, is_query),
            Self::Blocks { blocks, .. } if is_query => format!("read {}", random.next_u64() % blocks).into(),
            Self::Blocks { len, blocks } => {
                let mut request = format!("write {} ", random.next_u64() % blocks);
                while request.len() < len {
                    write!(request, "{:016x}", random.next_u64()).expect("a String takes everything");
                }
                request.truncate(len);
                request.into()
            }
            Self::Traps { blocks } => format!("trap {}", random.next_u64() % blocks).into(),
            Self::Spin(steps) => format!("spin {steps}").into(),
            Self::Bank(accounts) => accounts.draw_call(random, is_query).json().into(),
            Self::Template(template) => Payload::Template(template).request(random, is_query),
        }
    }

    fn is_error(self, response: &[u8], is_query: bool) -> bool {
        match self {
            Self::Blocks { .. } => response.starts_with(b"error: "),
            Self::Bank(_) => !bank::is_success(response, is_query),
            Self::Template(template) => Payload::Template(template).is_error(response, is_query),
            Self::Bytes(_) | Self::Traps { .. } | Self::Spin(_) => false,
        }
    }

    fn expects_trap(self) -> bool {
        matches!(self, Self::Traps { .. })
    }
}
