//! Rate limits for anonymous calls, by address or by session, and for wrong webhook signatures.

use std::{
    collections::HashMap,
    hash::Hash,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use replicator_node::config::IpRange;
use replicator_types::SessionId;
use tonic::{Status, codegen::http::HeaderMap};

/// Maximum number of tracked callers. At the limit, expired entries are dropped. If there are none, all are reset, so
/// that a caller with many addresses can't lock out everybody else.
const CALLERS_MAX: usize = 1 << 16;
/// The burst size, as a duration: a caller may make `rate * BURST` calls at once.
const BURST: Duration = Duration::from_secs(2);
/// How long a call beyond the burst may wait for its turn. So at most `rate * DELAY_MAX` calls of a caller wait.
const DELAY_MAX: Duration = Duration::from_secs(10);
const FORWARDED_FOR: &str = "x-forwarded-for";

/// The rate limits of anonymous callers. A call counts against its session if it has one, and otherwise against its
/// network.
pub(super) struct AnonymousLimits {
    networks: RateLimit<IpAddr>,
    sessions: RateLimit<SessionId>,
}

impl AnonymousLimits {
    pub(super) fn new(per_second: u32) -> Self {
        // A session's burst must be saved up. Otherwise a caller could get any rate by replacing one session all the time.
        let sessions = RateLimit { initial_debt: BURST, ..RateLimit::new(per_second) };
        Self { networks: RateLimit::new(per_second), sessions }
    }

    /// Like [`RateLimit::reserve`], for a call from `network`. `session` must count against the node's quota of
    /// sessions.
    pub(super) fn reserve(&self, network: IpAddr, session: Option<SessionId>, now: Instant) -> Option<Duration> {
        match session {
            // The network's spare capacity serves the first calls of a session.
            Some(session) if self.sessions.try_take(session, now) || self.networks.try_take(network, now) => {
                Some(Duration::ZERO)
            }
            Some(session) => self.sessions.reserve(session, now),
            None => self.networks.reserve(network, now),
        }
    }
}

/// A leaky-bucket rate limiter with one bucket for each caller.
pub(super) struct RateLimit<Caller> {
    interval: Duration,
    /// How much of [`BURST`] counts as used at a caller's first call.
    initial_debt: Duration,
    /// The time at which each caller's bucket has drained.
    used_until: Mutex<HashMap<Caller, Instant>>,
}

impl<Caller: Eq + Hash> RateLimit<Caller> {
    pub(super) fn new(per_second: u32) -> Self {
        let interval = Duration::from_secs(1) / per_second.max(1);
        Self { interval, initial_debt: Duration::ZERO, used_until: Mutex::default() }
    }

    /// Charges a call, and returns how long it must wait for its turn. Returns None, without charging the call, if that
    /// is longer than [`DELAY_MAX`].
    ///
    /// Calls wait because a browser requests all images of a page at once, and retries none.
    fn reserve(&self, caller: Caller, now: Instant) -> Option<Duration> {
        Some(self.update(caller, now, |delay| delay <= DELAY_MAX)).filter(|delay| *delay <= DELAY_MAX)
    }

    /// Charges a call, and returns true, if it needn't wait.
    fn try_take(&self, caller: Caller, now: Instant) -> bool {
        self.update(caller, now, |delay| delay.is_zero()).is_zero()
    }

    /// Returns how long a call of `caller` would have to wait to be within the limit. `counts` receives that delay,
    /// and decides whether to charge the call.
    fn update(&self, caller: Caller, now: Instant, counts: impl FnOnce(Duration) -> bool) -> Duration {
        let mut used_until = self.used_until.lock().unwrap_or_else(PoisonError::into_inner);
        if used_until.len() >= CALLERS_MAX {
            used_until.retain(|_, until| *until > now);
            if used_until.len() >= CALLERS_MAX {
                used_until.clear();
            }
        }
        let until = used_until.entry(caller).or_insert(now + self.initial_debt);
        let next = (*until).max(now) + self.interval;
        let delay = next.saturating_duration_since(now + BURST);
        if counts(delay) {
            *until = next;
        }
        delay
    }
}

/// One caller's rate limit for webhooks with wrong or missing signatures.
pub struct WrongSignatures<'a> {
    pub(super) limit: &'a RateLimit<IpAddr>,
    /// The caller's [network](network_of). Without one there is no limit.
    pub(super) address: Option<IpAddr>,
}

impl WrongSignatures<'_> {
    /// Checks the limit without charging it, so that valid signatures are free.
    ///
    /// # Errors
    /// If the caller's address has sent too many wrong signatures.
    pub fn check(&self) -> Result<(), Status> {
        match self.address.filter(|address| !self.limit.update(*address, Instant::now(), |_| false).is_zero()) {
            Some(address) => {
                Err(Status::resource_exhausted(format!("{address} sends too many wrong signatures: wait")))
            }
            None => Ok(()),
        }
    }

    /// Charges one wrong signature, even beyond the limit, so that requests that passed [`Self::check`] concurrently
    /// all count.
    pub fn count(&self) {
        if let Some(address) = self.address {
            self.limit.update(address, Instant::now(), |_| true);
        }
    }
}

/// Returns the part of `address` that identifies a caller: all of an IPv4 address, or the /64 prefix of an IPv6
/// address, whose owner can use any address in it.
pub(super) fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

/// Returns the caller's address, looking behind trusted proxies.
///
/// Each proxy appends its client's address to `X-Forwarded-For`. So the caller is the last entry that isn't a trusted
/// proxy. Earlier entries may be forged.
pub(super) fn caller_address(from: SocketAddr, headers: &HeaderMap, trusted: &[IpRange]) -> IpAddr {
    let is_trusted = |address: IpAddr| trusted.iter().any(|range| range.contains(address));
    let from = from.ip().to_canonical();
    if !is_trusted(from) {
        return from;
    }
    // Decode lossily: skipping a non-ASCII line would let the caller hide the address that the proxy appended to it.
    let lines: Vec<_> =
        headers.get_all(FORWARDED_FOR).iter().map(|line| String::from_utf8_lossy(line.as_bytes())).collect();
    let told = lines.iter().flat_map(|line| line.split(',')).map(|address| parse(address.trim()));
    let mut caller = from;
    for address in told.rev() {
        let Some(address) = address else { break };
        caller = address;
        if !is_trusted(address) {
            break;
        }
    }
    caller
}

/// Parses an IP address. Some proxies add a port to it.
fn parse(address: &str) -> Option<IpAddr> {
    let parsed = address.parse().or_else(|_| address.parse().map(|address: SocketAddr| address.ip()));
    parsed.or_else(|_| address.trim_matches(['[', ']']).parse()).ok().map(|address: IpAddr| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_are_free_and_calls_beyond_the_limit_are_owed() {
        let (limit, start, address) = (RateLimit::new(1), Instant::now(), IpAddr::from([192, 0, 2, 1]));
        let has_room = |seconds| limit.update(address, start + Duration::from_secs(seconds), |_| false).is_zero();
        assert!((0..100).all(|_| has_room(0)));
        for _ in 0..5 {
            limit.update(address, start, |_| true);
        }
        assert_eq!([3, 4].map(has_room), [false, true]);
    }

    #[test]
    fn each_address_has_its_own_rate() {
        let (limit, start) = (RateLimit::new(10), Instant::now());
        let at =
            |address: &str, ms| limit.try_take(network_of(address.parse().unwrap()), start + Duration::from_millis(ms));
        let admitted = |address, ms| (0..100).filter(|_| at(address, ms)).count();
        assert_eq!(admitted("192.0.2.1", 0), 20);
        assert_eq!(admitted("192.0.2.2", 0), 20);
        assert_eq!(admitted("192.0.2.1", 500), 5);
        assert_eq!(admitted("192.0.2.1", 60_000), 20, "what wasn't used is lost");
        assert_eq!(admitted("2001:db8::1", 0), 20);
        assert_eq!(admitted("2001:db8::ffff:1", 0), 0, "the same /64");
        assert_eq!(admitted("2001:db8:0:1::1", 0), 20);
    }

    #[test]
    fn calls_beyond_the_burst_wait_at_the_rate_until_too_many_wait() {
        let (limit, start, address) = (RateLimit::new(50), Instant::now(), IpAddr::from([192, 0, 2, 1]));
        let reserve_all = |now| Vec::from_iter((0..1_000).filter_map(|_| limit.reserve(address, now)));
        let expected = (1..=600_u64).map(|call| Duration::from_millis(20 * call.saturating_sub(100)));
        assert_eq!(reserve_all(start), Vec::from_iter(expected));
        assert_eq!(reserve_all(start + Duration::from_secs(1)).len(), 50, "rejected calls aren't charged");
    }

    const OFFICE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

    #[test]
    fn sessions_behind_one_address_have_their_own_rates() {
        let (limits, start) = (AnonymousLimits::new(50), Instant::now());
        let reserve = |session: Option<u8>, ms| {
            limits.reserve(OFFICE, session.map(|number| SessionId([number; 16])), start + Duration::from_millis(ms))
        };
        for ms in (0..10_000).step_by(20) {
            assert!((0..80).all(|number| reserve(Some(number), ms) == Some(Duration::ZERO)), "after {ms} ms");
        }
        let immediate = |session| (0..1_000).filter(|_| reserve(session, 10_000) == Some(Duration::ZERO)).count();
        assert_eq!(immediate(None), 100, "the sessions have left the address its burst");
        assert_eq!(immediate(Some(0)), 1, "the address has no spare capacity any more");
        assert_eq!([0, 1].map(|number| reserve(Some(number), 10_000)), [None, Some(Duration::ZERO)]);
    }

    #[test]
    fn new_sessions_bring_no_burst() {
        let (limits, now) = (AnonymousLimits::new(50), Instant::now());
        let calls = (0..1_000).map(|call| limits.reserve(OFFICE, Some(SessionId([(call / 10) as u8; 16])), now));
        assert_eq!(calls.filter(|delay| *delay == Some(Duration::ZERO)).count(), 100);
    }

    #[test]
    fn many_addresses_take_bounded_memory() {
        let (limit, now) = (RateLimit::new(1), Instant::now());
        for address in 0..2 * CALLERS_MAX as u32 {
            assert_eq!(limit.reserve(IpAddr::from(address.to_be_bytes()), now), Some(Duration::ZERO));
        }
        assert!(limit.used_until.lock().unwrap().len() <= CALLERS_MAX);
    }

    #[test]
    fn only_trusted_proxies_say_who_calls() {
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        for (from, told, expected) in [
            ("192.0.2.1:5", "198.51.100.7", "192.0.2.1"),
            ("10.0.0.1:5", "198.51.100.7", "198.51.100.7"),
            ("10.0.0.1:5", "1.1.1.1, 198.51.100.7:80, 10.2.3.4", "198.51.100.7"),
            ("10.0.0.1:5", "x, 10.2.3.4", "10.2.3.4"),
            ("10.0.0.1:5", "[2001:db8::1]:80", "2001:db8::1"),
            ("10.0.0.1:5", "ü, 198.51.100.7", "198.51.100.7"),
            ("10.0.0.1:5", "", "10.0.0.1"),
            ("[::ffff:10.0.0.1]:5", "198.51.100.7", "198.51.100.7"),
        ] {
            let headers = HeaderMap::from_iter([(FORWARDED_FOR.parse().unwrap(), told.as_bytes().try_into().unwrap())]);
            let address = caller_address(from.parse().unwrap(), &headers, &trusted);
            assert_eq!(address.to_string(), expected, "{from} {told}");
        }
    }
}
