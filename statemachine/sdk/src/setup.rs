//! Time and randomness for the *setup* of a machine: [`init`](crate::StateMachine::init), and the restore that follows
//! it in a swap. These calls have no [`Context`](crate::Context), so the host writes their log entry's time and seed to
//! the exported variable `rsm_setup`.
//!
//! A cluster below feature level 6 doesn't set the variable. [`time_us`] and [`next_seed`] then panic, so that the
//! cluster rejects the module instead of storing a wrong date or a predictable secret.
//!
//! The same variable tells the old machine of a swap that its snapshot is for an [`erasure`].

use std::cell::Cell;

use crate::parts;

/// Layout of `rsm_setup`: `[1, time_us, seed_low, seed_high]` for a setup, `[2, time_us, 0, 0]` for an [`Erasure`], or
/// zeros if the host hasn't set it.
pub(crate) type Setup = [u64; 4];

#[cfg(target_arch = "wasm32")]
#[unsafe(export_name = "rsm_setup")]
static mut SETUP: Setup = [0; 4];

thread_local! {
    #[cfg(not(target_arch = "wasm32"))]
    static SETUP: Cell<Setup> = const { Cell::new([0; 4]) };
    /// Number of `next_seed` calls so far. Mixed into each seed to make it unique.
    static DRAWN: Cell<u64> = const { Cell::new(0) };
    static IS_SWAP: Cell<bool> = const { Cell::new(false) };
}

/// Whether a restore follows this `init`, so that the cluster isn't new. Always false below feature level 6, and in a
/// module without `export!(Machine, planned)`.
#[must_use]
pub fn is_swap() -> bool {
    IS_SWAP.get()
}

/// Stores the argument of the export `rsm_plan`.
#[doc(hidden)]
pub fn plan(is_swap: bool) {
    IS_SWAP.set(is_swap);
}

/// Returns the time of the log entry that initialises the cluster or swaps the module, in microseconds since 1970.
///
/// # Panics
/// Below feature level 6, and in a call that has a `Context`.
pub fn time_us() -> i64 {
    read("the time")[1] as i64
}

/// Returns a new seed for a cryptographic generator such as ChaCha. Nobody can predict it, and it is the same on every
/// replica. Successive seeds share most of their bytes, so never use a seed directly as a token.
///
/// # Panics
/// As [`time_us`].
pub fn next_seed() -> [u8; 32] {
    let [_, _, low, high] = read("random numbers");
    let words = [low, high, u64::from_le_bytes(*b"rsmsetup"), DRAWN.replace(DRAWN.get() + 1)];
    std::array::from_fn(|at| words[at / 8].to_le_bytes()[at % 8])
}

/// A run of `replicator erase`, which purges deleted data from memory by restoring a snapshot into a fresh instance of
/// the same module.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Erasure {
    /// Time of the erasure's log entry, in microseconds since 1970.
    pub time_us: i64,
}

/// Returns the erasure for which the snapshot is being written, if any. Such a snapshot should omit anything that may
/// hold deleted data, such as caches. Dropping the data during the restore is too late: it would stay in freed memory.
#[must_use]
pub fn erasure() -> Option<Erasure> {
    let [kind, time_us, ..] = written();
    (kind == 2).then_some(Erasure { time_us: time_us as i64 })
}

fn written() -> Setup {
    // SAFETY: the module has one thread, and the host never writes the variable during a call.
    #[cfg(target_arch = "wasm32")]
    return unsafe { (&raw const SETUP).read_volatile() };
    #[cfg(not(target_arch = "wasm32"))]
    SETUP.get()
}

fn read(what: &str) -> Setup {
    assert!(!parts::is_in_call(), "`setup` is for init and migrations; take {what} from the context here");
    let setup = written();
    assert!(
        setup[0] == 1,
        "init or a migration uses {what}, which needs feature level 6: finish the upgrade of all nodes first"
    );
    setup
}

/// Sets `SETUP` in a native test, as the host does before `init` or an erasure.
#[cfg(not(target_arch = "wasm32"))]
pub(crate) fn begin(setup: Setup) {
    parts::abandon_call();
    SETUP.set(setup);
    DRAWN.set(0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "random numbers, which needs feature level 6")]
    fn host_without_a_seed_gets_a_panic() {
        begin([0; 4]);
        next_seed();
    }

    #[test]
    #[should_panic(expected = "from the context")]
    fn request_does_not_get_the_old_time_of_the_setup() {
        begin([1, 7, 0, 0]);
        assert_eq!(time_us(), 7);
        parts::begin(parts::CallKind::Entry);
        time_us();
    }
}
