//! Decides whether and when a request is repeated.

use std::time::Duration;

use hyper::{Response, StatusCode, header::RETRY_AFTER};

/// The pause after the first attempt. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(2);
/// How many times the status 409 is taken for "still working on the first copy of this request".
const CONFLICTS_MAX: u32 = 5;

/// The attempts of one request so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Attempts {
    pub(super) count: u32,
    /// Whether the server may still be working on a copy of the request that nobody waits for.
    pub(super) has_lost_copy: bool,
    pub(super) conflicts: u32,
}

impl Attempts {
    /// Whether the request is to be sent again after this response.
    pub(super) fn must_repeat<T>(&mut self, response: &Response<T>) -> bool {
        match response.status() {
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_EARLY | StatusCode::TOO_MANY_REQUESTS => true,
            StatusCode::NOT_IMPLEMENTED | StatusCode::HTTP_VERSION_NOT_SUPPORTED => false,
            StatusCode::CONFLICT if self.has_lost_copy => {
                self.conflicts += 1;
                self.conflicts <= CONFLICTS_MAX
            }
            status => status.is_server_error(),
        }
    }

    /// Returns the pause before the next attempt: what the server asks for, or a random time that grows with the number
    /// of attempts. So servers aren't flooded when they return.
    pub(super) fn pause<T>(&self, response: Option<&Response<T>>, random: u32) -> Duration {
        let asked = response.and_then(|response| response.headers().get(RETRY_AFTER)?.to_str().ok()?.parse().ok());
        if let Some(seconds) = asked {
            return Duration::from_secs(seconds).max(PAUSE_MIN);
        }
        let pause = PAUSE_MIN.saturating_mul(1 << self.count.saturating_sub(1).min(10)).min(PAUSE_MAX);
        pause.mul_f64(0.5 + f64::from(random) / f64::from(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16) -> Response<()> {
        Response::builder().status(status).body(()).unwrap()
    }

    #[test]
    fn only_passing_failures_are_repeated() {
        let repeated = [408, 425, 429, 500, 502, 503, 504, 529];
        for status in [200, 204, 302, 400, 401, 404, 409, 422, 501].into_iter().chain(repeated) {
            let must_repeat = Attempts::default().must_repeat(&response(status));
            assert_eq!(must_repeat, repeated.contains(&status), "{status}");
        }
    }

    #[test]
    fn conflict_with_a_lost_copy_is_repeated_a_few_times() {
        let mut attempts = Attempts { has_lost_copy: true, ..Attempts::default() };
        let repeated = (0..9).filter(|_| attempts.must_repeat(&response(409))).count();
        assert_eq!(repeated, 5);
    }

    #[test]
    fn pauses_grow_unless_the_server_asks_for_one() {
        let pause = |count, random| Attempts { count, ..Attempts::default() }.pause::<()>(None, random);
        assert_eq!((pause(1, 0), pause(1, u32::MAX)), (PAUSE_MIN / 2, PAUSE_MIN * 3 / 2));
        assert_eq!(pause(4, u32::MAX / 2).as_secs_f64().round(), 8.0);
        assert_eq!(pause(u32::MAX, 0), PAUSE_MAX / 2);
        let asked = Response::builder().header(RETRY_AFTER, "7").body(()).unwrap();
        assert_eq!(Attempts::default().pause(Some(&asked), 0), Duration::from_secs(7));
    }
}
