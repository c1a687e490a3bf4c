//! Time and randomness for `#[init]` and for conversions of an earlier state, which have no
//! [`Context`](crate::Context). They come from the log entry that founds the cluster or swaps the module.
//!
//! These functions panic in methods and timers. They also panic if the cluster's feature level is below 6, so such a
//! cluster rejects the module.

use rand::{Rng, SeedableRng as _, rngs::ChaCha12Rng};

use crate::{Time, context::hex};

/// Returns the time of the log entry.
#[must_use]
pub fn now() -> Time {
    Time::of_entry(now_ms())
}

/// Returns [`now`] in milliseconds since 1970.
#[must_use]
pub fn now_ms() -> i64 {
    statemachine::setup::time_us().div_euclid(1_000)
}

/// Returns a new generator of random numbers. Nobody can predict them, and they are the same on every replica.
#[must_use]
pub fn random() -> impl Rng {
    ChaCha12Rng::from_seed(statemachine::setup::next_seed())
}

/// Returns a new random id that nobody can guess: 32 hexadecimal digits.
#[must_use]
pub fn id() -> String {
    let mut bytes = [0; 16];
    random().fill_bytes(&mut bytes);
    hex(&bytes)
}
