//! Finds the due timers and pending HTTP requests that a restored cluster runs at once, although the old cluster may
//! have run them after the backup.

use replicator_machine::Machine;
use replicator_web::fetches::describe_request;
use serde::Serialize;

use crate::{output, timers};

/// Maximum number of timers, and of HTTP requests, that the text output lists.
const NAMED_MAX: usize = 10;

#[derive(Debug, Serialize)]
pub(super) struct OverdueWork {
    /// The calls of the timers that are due, with their times.
    timers: Vec<String>,
    /// Whether further timers may be due, which the module hasn't listed.
    has_unlisted_timers: bool,
    /// Method and URL of each pending outbound HTTP request.
    fetches: Vec<String>,
}

impl OverdueWork {
    pub(super) fn find(machine: &mut Machine, now_us: i64) -> Self {
        let (timers, has_unlisted_timers) = timers::list_due(machine, now_us);
        let fetches = machine.pending_fetches().iter().map(|(_, fetch)| describe_request(fetch)).collect();
        Self { timers, has_unlisted_timers, fetches }
    }

    /// Lists the overdue timers and pending HTTP requests as text. None if there are none.
    pub(super) fn describe(&self) -> Option<String> {
        let mut lines = Vec::new();
        for (kind, all) in [("overdue timer", &self.timers), ("pending request", &self.fetches)] {
            lines.extend(all.iter().take(NAMED_MAX).map(|one| format!("{kind} {}", output::escape(one))));
            lines.extend(
                (all.len() > NAMED_MAX).then(|| format!("{kind}s that aren't shown: {}", all.len() - NAMED_MAX)),
            );
        }
        lines.extend(self.has_unlisted_timers.then(|| "any overdue timers that the module doesn't list".to_owned()));
        let head = "the new cluster takes over the following, which the old one may have done after the backup:";
        (!lines.is_empty()).then(|| format!("{head}\n  {}", lines.join("\n  ")))
    }
}
