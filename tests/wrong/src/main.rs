//! The `replicator` program with planted faults, which environment variables select.
//!
//! - `REPLICATOR_WRONG_ANSWERS=TEXT`: the node appends TEXT to all answers of its module, and changes the digest. Its
//!   log and state stay correct, and only clients get wrong answers.
//! - `REPLICATOR_DIVERGE=FROM=>TO`: the module gets the request TO where the log has FROM, as if it weren't
//!   deterministic. This happens once, or `REPLICATOR_DIVERGE_TIMES` times.
//! - `REPLICATOR_PANIC=TEXT`: the node panics when it gives its module the request TEXT from the log.
//! - `REPLICATOR_WRONG_IMAGES=1`: the node reports a wrong digest with each image that it serves.

use std::{
    env,
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use replicator_environment::{Environment, Faults};

struct PlantedFaults {
    appended: Option<String>,
    diverging: Option<(String, String)>,
    /// How many requests are still to be replaced.
    left: AtomicU64,
    panics_at: Option<String>,
    wrong_images: bool,
}

impl PlantedFaults {
    fn from_environment() -> Self {
        let diverging = env::var("REPLICATOR_DIVERGE").ok();
        let times = env::var("REPLICATOR_DIVERGE_TIMES").ok().and_then(|times| times.parse().ok());
        Self {
            appended: env::var("REPLICATOR_WRONG_ANSWERS").ok(),
            diverging: diverging.and_then(|it| it.split_once("=>").map(|(from, to)| (from.to_owned(), to.to_owned()))),
            left: AtomicU64::new(times.unwrap_or(1)),
            panics_at: env::var("REPLICATOR_PANIC").ok(),
            wrong_images: env::var_os("REPLICATOR_WRONG_IMAGES").is_some(),
        }
    }
}

impl Faults for PlantedFaults {
    fn replace_request(&self, request: &[u8]) -> Option<Vec<u8>> {
        assert!(self.panics_at.as_ref().is_none_or(|text| text.as_bytes() != request), "a planted panic");
        let (_, to) = self.diverging.as_ref().filter(|(from, _)| from.as_bytes() == request)?;
        let taken = self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        taken.is_ok().then(|| to.clone().into_bytes())
    }

    fn replace_response(&self, response: &[u8]) -> Option<Vec<u8>> {
        self.appended.as_ref().map(|text| [response, text.as_bytes()].concat())
    }

    fn replace_image_digest(&self, digest: u128) -> Option<u128> {
        self.wrong_images.then_some(digest ^ 1)
    }
}

fn main() -> ExitCode {
    replicator::main(Environment { faults: Some(Arc::new(PlantedFaults::from_environment())), ..Environment::real() })
}
