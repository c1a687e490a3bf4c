//! Exposes calls of the module for benchmarks and tests. Anything here may change.

use std::time::{Duration, Instant};

use bytes::Bytes;
use replicator_module::{limits::Limits, trap::Trap};

pub use crate::imitation::ImitatedHost;
use crate::{
    application::Application,
    compile::precompile,
    guest::{Failure, Guest, HEADER_BYTES, Input},
    swap::FUEL_PER_BYTE,
};

/// A module instance without sessions, digest or rollback.
pub struct BenchGuest {
    guest: Guest,
    header: [u8; HEADER_BYTES],
    fuel: u64,
}

impl BenchGuest {
    /// Instantiates and initialises the module.
    ///
    /// # Panics
    /// If that fails.
    #[must_use]
    pub fn new(module: &[u8], limits: &Limits, config: &[u8]) -> Self {
        let prepared = precompile(module).expect("the module is good");
        let mut guest = Guest::live(prepared, limits).expect("it can be instantiated");
        guest.begin(config, false).expect("it begins");
        let mut header = [0; HEADER_BYTES];
        header[0] = 64;
        Self { guest, header, fuel: limits.apply_fuel }
    }

    /// Calls the module with `request`, and returns its decoded reply.
    ///
    /// # Panics
    /// If it traps.
    pub fn call(&mut self, request: &[u8]) -> Bytes {
        self.guest.apply(&Input { header: &self.header, user: &[], payload: request }).expect("it answers").output.reply
    }
}

/// The cost of the two halves of a module swap, measured separately.
#[derive(Debug)]
pub struct SwapParts {
    /// Time to write the whole logical snapshot from a copy-on-write view, and to copy its chunks.
    pub snapshot: Duration,
    /// Time to create and initialise the new instance, and to restore the whole snapshot.
    pub restore: Duration,
    /// Size of the logical snapshot.
    pub bytes: u64,
    pub snapshot_fuel: u64,
    pub restore_fuel: u64,
}

/// Measures what a swap to `module` would cost, without changing the state.
///
/// # Panics
/// If the swap would fail.
pub fn swap_parts(application: &mut Application, limits: &Limits, config: &[u8], module: &[u8]) -> SwapParts {
    let start = Instant::now();
    let mut fork = application.fork().expect("there is memory");
    let (mut chunks, mut fuel) = (Vec::new(), limits.snapshot_fuel);
    loop {
        match fork.snapshot_chunk(&mut fuel).expect("it has a snapshot") {
            [] => break,
            chunk => {
                let bytes = chunk.len();
                chunks.push(chunk.to_vec());
                fuel += FUEL_PER_BYTE * bytes as u64;
            }
        }
    }
    let snapshot = start.elapsed();
    let bytes = chunks.iter().map(Vec::len).sum::<usize>() as u64;
    let snapshot_fuel = limits.snapshot_fuel + FUEL_PER_BYTE * bytes - fuel;

    let incoming = precompile(module).expect("the module is good");
    let start = Instant::now();
    let mut live = Guest::live(incoming, limits).expect("it can be instantiated");
    live.begin(config, false).expect("it begins");
    let mut fuel = limits.restore_fuel + FUEL_PER_BYTE * bytes;
    for (number, chunk) in chunks.iter().enumerate() {
        live.put(chunk);
        let last = number + 1 == chunks.len();
        let taken = live.restore_piece(chunk.len(), live.info().schema(), last, &mut fuel);
        taken.expect("it doesn't trap").expect("it takes the state");
    }
    let (restore, restore_fuel) = (start.elapsed(), limits.restore_fuel + FUEL_PER_BYTE * bytes - fuel);
    SwapParts { snapshot, restore, bytes, snapshot_fuel, restore_fuel }
}

impl BenchGuest {
    /// Requests the first chunk of a logical snapshot.
    ///
    /// # Errors
    /// The trap of the module.
    ///
    /// # Panics
    /// If the node would have to halt.
    pub fn snapshot(&mut self) -> Result<(), Trap> {
        trap_of(self.guest.snapshot_chunk(&mut self.fuel.clone()).map(drop))
    }

    /// Restores an empty last chunk of a logical snapshot.
    ///
    /// # Errors
    /// The trap of the module.
    ///
    /// # Panics
    /// If the node would have to halt.
    pub fn restore(&mut self) -> Result<(), Trap> {
        trap_of(self.guest.restore_piece(0, 1, true, &mut self.fuel.clone()).map(drop))
    }
}

fn trap_of<T>(called: Result<T, Failure>) -> Result<T, Trap> {
    called.map_err(|failure| match failure {
        Failure::Trap(trap) => trap,
        Failure::Halt(halt) => panic!("{halt}"),
    })
}
