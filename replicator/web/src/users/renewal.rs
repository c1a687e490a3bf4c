//! Renews a browser's expired login without a prompt, if the person still has a session at the provider.
//!
//! A login by redirect leaves a cookie with its provider and its expiry. When the browser opens a page after that time,
//! it goes through the ordinary login with `prompt=none` (OpenID Connect Core 1.0, section 3.1.2.1). So the provider,
//! the configuration and the module all decide anew, and the cluster stores no refresh token.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use tonic::codegen::http::{HeaderMap, HeaderValue};

use super::{
    LoginLink, SECRET_BYTES, Users,
    cookie::Cookie,
    openid::Provider,
    redirect::{Redirect, SILENT_PROMPT, encoded},
};
use crate::site::Site;

/// How long after its expiry a login is still renewed.
const RENEWABLE: Duration = Duration::from_hours(30 * 24);
/// A login that has ended this shortly before its expiry counts as expired, because the nodes' clocks differ.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(10);

impl Users {
    /// Returns the cookie by which a login with `provider` that begins now is renewed. Its value is `DUE.ISSUER`, with
    /// the time in Unix seconds.
    pub(super) fn renewal_cookie(&self, provider: &Provider, site: &Site) -> Option<HeaderValue> {
        let lasts = provider.login_duration();
        let due_s = self.now_s()? + lasts.saturating_sub(CLOCK_SKEW_MAX).as_secs();
        Cookie::Renewal.set("", &format!("{due_s}.{}", encoded(provider.issuer())), lasts + RENEWABLE, site)
    }

    /// Returns the redirect to the provider if the login of a browser that opens the path `then` has expired. A login
    /// that was ended earlier, such as by an operator, isn't renewed before its time.
    pub(crate) async fn renew_login(
        &self,
        then: &str,
        headers: &HeaderMap,
        random: impl FnOnce() -> [u8; SECRET_BYTES],
    ) -> Option<Redirect> {
        let site = &self.site(headers);
        let renewal = *Cookie::Renewal.find_all(headers, site).last()?;
        let (due_s, issuer) = renewal.value.split_once('.')?;
        let is_due = due_s.parse::<u64>().ok()? <= self.now_s()?;
        if !is_due || Cookie::LoggedOut.find(headers, site).is_some() || self.is_logged_in(headers, site).await {
            return None;
        }
        let issuer = percent_decode_str(issuer).decode_utf8_lossy();
        let link = LoginLink { issuer: Some(&issuer), then, prompt: Some(SILENT_PROMPT) };
        let mut redirect = self.begin_login(link, headers, site, random()).await.ok()?;
        // Try only once, so that a provider that fails can't keep the browser from the site's public pages.
        redirect.cookies.extend(Cookie::Renewal.delete(renewal.name, site));
        Some(redirect)
    }

    fn now_s(&self) -> Option<u64> {
        u64::try_from(self.0.node.as_ref()?.environment.clock.now_us() / 1_000_000).ok()
    }
}
