//! Gives a new instance the time and the seed of the log entry that creates it (`docs/reference/guest-abi.md`).
//!
//! `rsm_init` and the calls of a restore have no header, so the host writes both to the address in the export
//! `rsm_setup`. A module that needs them and doesn't find them there must fail. In the same place, the old instance
//! learns that its snapshot is for an erasure.

use replicator_types::Seed;

use super::Guest;

/// The time and the seed for the initialisation and the restore of an instance.
#[derive(Debug, Clone, Copy, Default)]
pub struct Setup {
    pub time_us: i64,
    pub seed: Seed,
}

impl Guest {
    /// Writes `setup` to an instance that isn't initialized yet. Returns false if the module has no place for it.
    pub(crate) fn put_setup(&mut self, setup: Setup) -> bool {
        self.write_setup(1, setup.time_us, setup.seed.0)
    }

    /// Tells a copy of the live instance that its next snapshot is for an erasure.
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
