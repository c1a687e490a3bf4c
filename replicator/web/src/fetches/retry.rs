//! Decides whether and when a request is repeated.

use std::time::{Duration, SystemTime};

use hyper::{
    Response, StatusCode,
    header::{DATE, RETRY_AFTER},
};

use crate::client::WebError;

/// The pause after the first attempt. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(2);
/// How many times the status 409 is taken for "still working on the first copy of this request".
const CONFLICTS_MAX: u32 = 5;

/// The attempts of one request so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Attempts {
    pub(super) count: u32,
    /// Whether the server may have acted on a copy of the request, or may still be working on one.
    pub(super) may_have_arrived: bool,
    pub(super) conflicts: u32,
}

impl Attempts {
    /// Counts an attempt. Returns whether another one might have a better result.
    pub(super) fn record<T>(&mut self, attempted: &Result<Response<T>, WebError>) -> bool {
        self.count += 1;
        let (is_retryable, may_have_arrived) = match attempted.as_ref().map(Response::status) {
            Err(error) => (!error.is_final, error.may_have_arrived),
            // By these, the server says that it has done nothing.
            Ok(StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_EARLY | StatusCode::TOO_MANY_REQUESTS) => (true, false),
            Ok(StatusCode::NOT_IMPLEMENTED | StatusCode::HTTP_VERSION_NOT_SUPPORTED) => (false, true),
            Ok(StatusCode::CONFLICT) if self.may_have_arrived => {
                self.conflicts += 1;
                (self.conflicts <= CONFLICTS_MAX, true)
            }
            Ok(status) => (status.is_server_error(), true),
        };
        self.may_have_arrived |= may_have_arrived;
        is_retryable
    }

    /// Returns the pause before the next attempt: what the server has `asked` for, or a random time that grows with the
    /// number of attempts. So servers aren't flooded when they return.
    pub(super) fn pause(&self, asked: Option<Duration>, random: u32) -> Duration {
        let pause = PAUSE_MIN.saturating_mul(1 << self.count.saturating_sub(1).min(10)).min(PAUSE_MAX);
        asked.map_or(pause.mul_f64(0.5 + f64::from(random) / f64::from(u32::MAX)), |asked| asked.max(PAUSE_MIN))
    }
}

/// Returns the pause that a response asks for by `Retry-After`. A date is compared with the response's own `Date` if it
/// has one, because the server's clock may differ from `now`.
pub(super) fn asked_pause<T>(response: &Response<T>, now: SystemTime) -> Option<Duration> {
    let header = |name| response.headers().get(name)?.to_str().ok();
    let date = |name| httpdate::parse_http_date(header(name)?).ok();
    match header(RETRY_AFTER)?.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => Some(date(RETRY_AFTER)?.duration_since(date(DATE).unwrap_or(now)).unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16) -> Result<Response<()>, WebError> {
        Ok(Response::builder().status(status).body(()).unwrap())
    }

    #[test]
    fn only_passing_failures_are_repeated() {
        let repeated = [408, 425, 429, 500, 502, 503, 504, 529];
        for status in [200, 204, 302, 400, 401, 404, 409, 422, 501].into_iter().chain(repeated) {
            let must_repeat = Attempts::default().record(&response(status));
            assert_eq!(must_repeat, repeated.contains(&status), "{status}");
        }
    }

    #[test]
    fn conflict_with_a_lost_copy_is_repeated_a_few_times() {
        let mut attempts = Attempts { may_have_arrived: true, ..Attempts::default() };
        let repeated = (0..9).filter(|_| attempts.record(&response(409))).count();
        assert_eq!(repeated, 5);
    }

    #[test]
    fn pauses_grow_unless_the_server_asks_for_one() {
        let pause = |count, random| Attempts { count, ..Attempts::default() }.pause(None, random);
        assert_eq!((pause(1, 0), pause(1, u32::MAX)), (PAUSE_MIN / 2, PAUSE_MIN * 3 / 2));
        assert_eq!(pause(4, u32::MAX / 2).as_secs_f64().round(), 8.0);
        assert_eq!(pause(u32::MAX, 0), PAUSE_MAX / 2);
        assert_eq!(Attempts::default().pause(Some(Duration::from_secs(7)), 0), Duration::from_secs(7));
    }

    #[test]
    fn retry_after_is_a_number_or_a_date() {
        let (date, now) = ("Thu, 01 Jan 1970 00:00:30 GMT", SystemTime::UNIX_EPOCH + Duration::from_secs(10));
        for (retry_after, server_date, seconds) in [
            ("7", "", Some(7)),
            (date, "", Some(20)),
            (date, "Thu, 01 Jan 1970 00:00:25 GMT", Some(5)),
            (date, "Thu, 01 Jan 1970 00:00:31 GMT", Some(0)),
            ("soon", "", None),
        ] {
            let response = Response::builder().header(RETRY_AFTER, retry_after).header(DATE, server_date);
            assert_eq!(asked_pause(&response.body(()).unwrap(), now), seconds.map(Duration::from_secs));
        }
    }
}
