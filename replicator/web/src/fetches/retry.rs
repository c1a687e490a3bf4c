//! The retry policy of fetches.

use std::time::{Duration, SystemTime};

use hyper::{
    Response, StatusCode,
    header::{DATE, RETRY_AFTER},
};

use crate::client::WebError;

/// Backoff after the first attempt, before jitter. Doubles with each attempt, up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_mins(2);
/// Maximum number of retries after a 409, which may mean that the server is still processing an earlier attempt.
const CONFLICTS_MAX: u32 = 5;

/// The retry state of one fetch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Attempts {
    pub(super) count: u32,
    /// True if the server may have acted on an attempt, or may still be processing it.
    pub(super) may_have_arrived: bool,
    pub(super) conflicts: u32,
}

impl Attempts {
    /// Records an attempt's result. Returns true if a retry might succeed.
    pub(super) fn record<T>(&mut self, attempted: &Result<Response<T>, WebError>) -> bool {
        self.count += 1;
        let (is_retryable, may_have_arrived) = match attempted.as_ref().map(Response::status) {
            Err(error) => (!error.is_final, error.may_have_arrived),
            // These statuses mean that the server didn't process the request.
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

    /// Returns the delay before the next attempt: `asked` (from `Retry-After`), but at least `PAUSE_MIN`, or else
    /// exponential backoff with ±50% jitter, so that a recovering server isn't flooded.
    pub(super) fn pause(&self, asked: Option<Duration>, random: u32) -> Duration {
        let pause = PAUSE_MIN.saturating_mul(1 << self.count.saturating_sub(1).min(10)).min(PAUSE_MAX);
        asked.map_or(pause.mul_f64(0.5 + f64::from(random) / f64::from(u32::MAX)), |asked| asked.max(PAUSE_MIN))
    }
}

/// Parses a response's `Retry-After`. A date is taken relative to the response's `Date` header, if any, because the
/// server's clock may differ from `now`.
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
