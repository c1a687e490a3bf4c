//! Reports how much of each limit is in use.

use std::fmt;

use super::{Limit, MEMORY_PAGES_MAX, PAGE_BYTES};

/// Returns what an operator can do about a full memory. `is_at_max` is true if the limit is [`MEMORY_PAGES_MAX`].
#[must_use]
pub const fn memory_advice(is_at_max: bool) -> &'static str {
    if is_at_max {
        "no module can have more than 4 GiB, so delete data, or split the application: see docs/operations/splitting.md"
    } else {
        "`replicator limits --memory-pages` raises the limit"
    }
}

/// True if `message`, an error about a full memory, says that the limit is [`MEMORY_PAGES_MAX`].
#[must_use]
pub fn names_memory_max(message: &str) -> bool {
    message.contains(&format!(" {MEMORY_PAGES_MAX} pages"))
}

/// A limit and its current use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimitUse {
    pub limit: Limit,
    /// Configured value of the limit.
    pub value: u64,
    /// Current use, in the limit's unit. `None` if the state holds nothing that counts against the limit, as for fuel.
    pub used: Option<u64>,
}

/// Utilization of a limit that application data can exhaust. At the limit, requests fail but the state machine keeps
/// running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fullness {
    pub limit: Limit,
    /// Current use, in bytes (also for [`Limit::MemoryPages`]) or in sessions.
    pub used: u64,
    /// Capacity, in the same unit as `used`.
    pub max: u64,
}

impl Fullness {
    /// True if utilization is at least 80 %.
    #[must_use]
    pub const fn is_high(&self) -> bool {
        self.used.saturating_mul(5) >= self.max.saturating_mul(4)
    }

    /// Returns a warning for operators if utilization is at least 80 %. For memory the threshold is 50 %, because a new
    /// version of the module needs headroom to take over the state.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        if self.limit == Limit::MemoryPages && self.used.saturating_mul(2) >= self.max {
            return Some(format!("{self}. Above 80 %, a new version may not be able to take over the state"));
        }
        self.is_high().then(|| self.to_string())
    }
}

impl fmt::Display for Fullness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let percent = self.used.saturating_mul(100) / self.max.max(1);
        let flag = self.limit.name().replace('_', "-");
        match self.limit {
            Limit::MemoryPages => {
                let is_at_max = self.max >= u64::from(MEMORY_PAGES_MAX) * PAGE_BYTES as u64;
                return write!(f, "the module uses {percent} % of its memory limit; {}", memory_advice(is_at_max));
            }
            Limit::Sessions => write!(f, "{percent} % of all sessions that there may be are open"),
            _ => write!(f, "{percent} % of the limit {} are in use", self.limit.name()),
        }?;
        write!(f, "; `replicator limits --{flag}` raises it")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_warns_earlier_than_other_limits() {
        let warning = |limit, used| Fullness { limit, used, max: 100 }.warning();
        assert_eq!([warning(Limit::MemoryPages, 49), warning(Limit::Sessions, 79)], [None, None]);
        assert!(warning(Limit::MemoryPages, 50).unwrap().contains("`replicator limits --memory-pages`"));
        assert!(warning(Limit::Sessions, 80).unwrap().contains("`replicator limits --sessions`"));
    }

    #[test]
    fn warning_at_4_gib_leads_to_the_page_on_splitting() {
        let warning = |pages: u64| Fullness { limit: Limit::MemoryPages, used: 3 << 30, max: pages << 16 }.warning();
        let [below, at_max] = [65_534, 65_535].map(|pages| warning(pages).unwrap());
        assert!(below.contains("--memory-pages") && !below.contains("splitting.md"), "{below}");
        assert!(at_max.contains("docs/operations/splitting.md") && !at_max.contains("--memory-pages"), "{at_max}");
    }
}
