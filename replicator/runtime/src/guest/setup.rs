//! Passes the time and random seed of the log entry that creates an instance to that instance
//! (`docs/reference/guest-abi.md`).
//!
//! `rsm_init` and the restore calls have no header, so the host writes both values to the address exported as
//! `rsm_setup`. A module that needs them and finds none must fail. The same buffer tells the old instance that its
//! snapshot is for an erasure, and must omit remnants of deleted data.

use replicator_types::Seed;

use super::Guest;

/// The deterministic time and random seed for initialising and restoring a new instance.
#[derive(Debug, Clone, Copy, Default)]
pub struct Setup {
    pub time_us: i64,
    pub seed: Seed,
}

impl Guest {
    /// Writes `setup` to an uninitialized instance. Returns false if the module exports no valid `rsm_setup` buffer.
    pub(crate) fn put_setup(&mut self, setup: Setup) -> bool {
        self.write_setup(1, setup.time_us, setup.seed.0)
    }

    /// Tells a fork of the live instance that its next snapshot is for an erasure of deleted data.
    pub(crate) fn put_erasure(&mut self, time_us: i64) {
        self.write_setup(2, time_us, [0; 16]);
    }

    fn write_setup(&mut self, kind: u64, time_us: i64, rest: [u8; 16]) -> bool {
        let bytes = [&kind.to_le_bytes()[..], &time_us.to_le_bytes(), &rest].concat();
        let place = self.instance.address("rsm_setup").map(|start| start..start + bytes.len());
        let Some(place) = place.filter(|place| place.end <= self.memory().len()) else { return false };
        self.marks().mark(place.clone());
        self.memory_mut()[place].copy_from_slice(&bytes);
        true
    }
}
