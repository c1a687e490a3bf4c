//! Starts a test from a recorded excerpt of a cluster's log.

use statemachine::testing;

use super::{Harness, TICK};
use crate::{Service, http::wire::read_response};

impl<S: Service> Harness<S> {
    /// Creates a service from a recording of `replicator replay --test`. The service takes over the recorded state, and
    /// gets the same calls as in the cluster, at the same times. Also returns the response to the last call, as JSON
    /// without spaces, such as `{"ok":7}`.
    ///
    /// # Panics
    /// If `recording` is invalid, if the service can't read the state, or if a call panics.
    #[must_use]
    pub fn recorded(recording: &str) -> (Self, String) {
        let (machine, answer) = testing::Harness::recorded(recording);
        let answer = read_response(&answer).expect("a JSON request has a JSON answer");
        (
            Self { machine, events: Vec::new(), to_tick: TICK, routes: super::http::RoutesHost::default() },
            answer.to_string(),
        )
    }
}
