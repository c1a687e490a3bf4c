//! Exposes parts of the machine for its benchmarks and tests, and a switch that imitates other hosts. Anything here
//! may change.

pub use crate::imitation::ImitatedHost;

use std::time::{Duration, Instant};

use bytes::Bytes;
use replicator_types::{Digest, Position, Sequence, SessionId};

use crate::{
    digest::RunningDigest,
    engine,
    guest::{Failure, Guest, HEADER_BYTES, Input},
    limits::Limits,
    machine::Machine,
    outcome::{RequestResult, Trap},
    sessions::Sessions,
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
        let prepared = engine::prepare(engine::hash(module), module).expect("the module is good");
        let mut guest = Guest::live(prepared, limits).expect("it can be instantiated");
        guest.begin(config).expect("it begins");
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

/// Measures what a swap to `module` would cost, without changing the machine.
///
/// # Panics
/// If the swap would fail.
pub fn swap_parts(machine: &mut Machine, module: &[u8]) -> SwapParts {
    let (application, genesis) = machine.application().expect("the history has begun");
    let (limits, config) = (&genesis.limits, &genesis.app_config);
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

    let incoming = engine::prepare(engine::hash(module), module).expect("the module is good");
    let start = Instant::now();
    let mut live = Guest::live(incoming, limits).expect("it can be instantiated");
    live.begin(config).expect("it begins");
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

/// A session table and a running digest, without a module.
pub struct BenchTable {
    sessions: Sessions,
    digest: RunningDigest,
    limits: Limits,
    count: u64,
    step: u64,
}

impl BenchTable {
    /// Opens `count` sessions.
    #[must_use]
    pub fn new(count: u64) -> Self {
        let mut sessions = Sessions::default();
        for i in 0..count {
            sessions.open(Self::id(i), 1 << 40, 0);
        }
        Self { sessions, digest: RunningDigest::default(), limits: Limits::default(), count, step: 0 }
    }

    fn id(i: u64) -> SessionId {
        let mut id = [0; 16];
        id[8..].copy_from_slice(&i.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
        SessionId(id)
    }

    /// Executes a request of the next session as the machine does: checks its sequence number, adds it to the digest,
    /// and stores its outcome.
    ///
    /// # Panics
    /// If the sequence number isn't the next one.
    pub fn step(&mut self, request: &[u8]) -> Digest {
        let (id, sequence) = (Self::id(self.step % self.count), self.step / self.count + 1);
        self.step += 1;
        let session = self.sessions.get_mut(&id).expect("it is open");
        let admitted = session.admit(Sequence(sequence), Sequence(sequence), request, 0, &self.limits);
        let hash = admitted.expect("it is the next one");
        let result = RequestResult::Reply(Bytes::copy_from_slice(request));
        let position = Position::new(1, self.step);
        let digest = self.digest.fold_executed(position, position, &result, &[]);
        session.store(hash, result, position, digest);
        digest
    }
}
