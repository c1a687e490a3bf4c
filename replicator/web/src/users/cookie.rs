//! Reads and writes the login cookies.
//!
//! All are host-only and `SameSite=Lax`, so cross-site requests other than top-level GET navigations don't carry them.
//! All but [`Cookie::LoginChange`] are `HttpOnly`.

use std::time::Duration;

use tonic::codegen::http::{HeaderMap, HeaderValue, header::COOKIE};

use crate::site::Site;

/// The purpose of a cookie.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cookie {
    /// The browser's login: a secret that a node created, or an OpenID Connect ID token.
    Login,
    /// The state of a login in progress at an OpenID Connect provider. Concurrent logins in several tabs use different
    /// name suffixes.
    PendingLogin,
    /// A value that changes with each login. Scripts can read it, so that a page notices a login or logout in another
    /// tab.
    LoginChange,
    /// Set at logout, so that the next login makes the provider prompt for an account.
    LoggedOut,
    /// The provider and the expiry of the last login. It outlasts the login, which is then [renewed](super::renewal).
    Renewal,
}

/// A cookie that a browser has sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SentCookie<'a> {
    pub(super) name: &'a str,
    pub(super) value: &'a str,
}

/// Returns the accepted prefixes of cookie names. New cookies get the first.
///
/// Browsers accept both prefixes only over TLS, and `__Host-` only on host-only cookies with `Path=/`.
fn prefixes(site: &Site) -> &'static [&'static str] {
    match (site.has_tls(), site.path.is_empty(), site.always_has_tls) {
        (false, ..) => &[""],
        (true, true, true) => &["__Host-"],
        (true, false, true) => &["__Secure-", "__Host-"],
        // Also accept unprefixed cookies, which older nodes set if TLS ends at a proxy.
        (true, true, false) => &["__Host-", ""],
        (true, false, false) => &["__Secure-", "__Host-", ""],
    }
}

/// Returns the cookies of a request that have a value.
fn cookies_in(headers: &HeaderMap) -> impl Iterator<Item = SentCookie<'_>> {
    // Split as bytes: other applications' cookies share the header, and may not be UTF-8.
    let pairs = headers.get_all(COOKIE).into_iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let pairs = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim_ascii().split_once('='));
    pairs.map(|(name, value)| SentCookie { name, value }).filter(|cookie| !cookie.value.is_empty())
}

impl Cookie {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Login => "replicator-login",
            Self::PendingLogin => "replicator-login-begun",
            Self::LoginChange => "replicator-login-changed",
            Self::LoggedOut => "replicator-logged-out",
            Self::Renewal => "replicator-login-renewal",
        }
    }

    /// Returns all cookies of this kind in a request, in header order, which browsers sort oldest first.
    pub(super) fn find_all<'a>(self, headers: &'a HeaderMap, site: &Site) -> Vec<SentCookie<'a>> {
        let is_mine = |name: &str| {
            prefixes(site)
                .iter()
                .filter_map(|prefix| name.strip_prefix(prefix)?.strip_prefix(self.name()))
                .any(|end| end.is_empty() || self == Self::PendingLogin && end.starts_with('-'))
        };
        cookies_in(headers).filter(|cookie| is_mine(cookie.name)).collect()
    }

    /// Returns this cookie's value in a request, preferring the strictest name prefix.
    pub(super) fn find<'a>(self, headers: &'a HeaderMap, site: &Site) -> Option<&'a str> {
        let with_prefix =
            |prefix: &&str| cookies_in(headers).find(|cookie| cookie.name.strip_prefix(*prefix) == Some(self.name()));
        prefixes(site).iter().find_map(with_prefix).map(|cookie| cookie.value)
    }

    /// Returns the `Set-Cookie` value that stores the cookie for `age`, with `suffix` appended to its name. Returns
    /// None if `value` is invalid in a header.
    pub(super) fn set(self, suffix: &str, value: &str, age: Duration, site: &Site) -> Option<HeaderValue> {
        let prefix = if self == Self::LoginChange { "" } else { prefixes(site)[0] };
        self.header(&format!("{prefix}{}{suffix}", self.name()), value, age, site)
    }

    /// Returns the `Set-Cookie` values that delete the cookie `name`.
    pub(super) fn delete(self, name: &str, site: &Site) -> Vec<HeaderValue> {
        // Older nodes set cookies with `Path=/`, so delete both paths. The site's path comes last, because `curl`
        // honours only the last deletion of a name.
        let everywhere = Site { path: String::new(), ..site.clone() };
        let sites = if site.path.is_empty() { vec![site] } else { vec![&everywhere, site] };
        sites.into_iter().filter_map(|site| self.header(name, "", Duration::ZERO, site)).collect()
    }

    fn header(self, name: &str, value: &str, age: Duration, site: &Site) -> Option<HeaderValue> {
        let path = if site.path.is_empty() || name.starts_with("__Host-") { "/" } else { site.path.as_str() };
        let readable = if self == Self::LoginChange { "" } else { "; HttpOnly" };
        let secure = if site.has_tls() { "; Secure" } else { "" };
        let age_s = age.as_secs();
        let text = format!("{name}={value}; Path={path}; Max-Age={age_s}{readable}; SameSite=Lax{secure}");
        HeaderValue::from_bytes(text.as_bytes()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(origin: &str, path: &str, always_has_tls: bool) -> Site {
        Site { origin: origin.to_owned(), path: path.to_owned(), always_has_tls }
    }

    fn sent(cookies: &str) -> HeaderMap {
        HeaderMap::from_iter([(COOKIE, cookies.parse().unwrap())])
    }

    #[test]
    fn cookie_is_read_as_it_was_set() {
        for (site, expected) in [
            (site("http://n1", "", false), "replicator-login=s3cret; Path=/; Max-Age=60; HttpOnly; SameSite=Lax"),
            (site("http://n1", "/a", false), "replicator-login=s3cret; Path=/a; Max-Age=60; HttpOnly; SameSite=Lax"),
            (
                site("https://n1", "", true),
                "__Host-replicator-login=s3cret; Path=/; Max-Age=60; HttpOnly; SameSite=Lax; Secure",
            ),
            (
                site("https://n1", "/a", true),
                "__Secure-replicator-login=s3cret; Path=/a; Max-Age=60; HttpOnly; SameSite=Lax; Secure",
            ),
        ] {
            let set = Cookie::Login.set("", "s3cret", Duration::from_secs(60), &site).unwrap();
            assert_eq!(set, expected);
            let (pair, _) = expected.split_once(';').unwrap();
            assert_eq!(Cookie::Login.find(&sent(&format!("a=b; {pair};c=d")), &site), Some("s3cret"));
        }
        assert_eq!(Cookie::Login.find(&HeaderMap::new(), &site("http://n1", "", false)), None);
    }

    #[test]
    fn each_name_is_reserved_for_the_node() {
        for cookie in [Cookie::Login, Cookie::PendingLogin, Cookie::LoginChange, Cookie::LoggedOut, Cookie::Renewal] {
            for prefix in prefixes(&site("https://n1", "/a", false)) {
                let pair = format!("{prefix}{}=a", cookie.name());
                assert!(statemachine_wire::http::has_node_cookie(&pair), "{pair}");
            }
        }
    }

    #[test]
    fn other_cookies_may_have_any_bytes() {
        let line = HeaderValue::from_bytes(b"city=Z\xc3\xbcrich; replicator-login=s3cret; town=K\xf6ln").unwrap();
        let headers = HeaderMap::from_iter([(COOKIE, line)]);
        assert_eq!(Cookie::Login.find(&headers, &site("http://n1", "", false)), Some("s3cret"));
    }

    #[test]
    fn cookies_of_earlier_versions_count_until_there_is_a_new_one() {
        let behind_proxy = site("https://n1", "/a", false);
        let (old, new) = ("replicator-login=old", "replicator-login=old; __Secure-replicator-login=new");
        assert_eq!(Cookie::Login.find(&sent(old), &behind_proxy), Some("old"));
        assert_eq!(Cookie::Login.find(&sent(new), &behind_proxy), Some("new"));
        let with_tls = site("https://n1", "", true);
        assert_eq!(Cookie::Login.find(&sent(old), &with_tls), None, "somebody may have set it without TLS");
    }

    #[test]
    fn each_unfinished_login_has_a_cookie() {
        let site = site("https://n1", "", true);
        let headers =
            sent("__Host-replicator-login-begun=a; __Host-replicator-login-begun-x=b; __Host-replicator-login=c");
        let found = Cookie::PendingLogin.find_all(&headers, &site);
        assert_eq!(found.iter().map(|cookie| cookie.value).collect::<Vec<_>>(), ["a", "b"]);
        let deleted = &Cookie::PendingLogin.delete(found[1].name, &site)[0];
        assert!(deleted.to_str().unwrap().starts_with("__Host-replicator-login-begun-x=; Path=/; Max-Age=0;"));
    }
}
