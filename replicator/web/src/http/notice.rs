//! HTML error pages for browser navigations. API clients get the same reason as JSON or text.

use std::sync::LazyLock;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use quick_xml::escape::escape;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tonic::{
    body::Body,
    codegen::http::{
        HeaderMap, Response, StatusCode,
        header::{
            ACCEPT, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_SECURITY_POLICY, CONTENT_TYPE,
            HeaderValue, REFRESH, VARY, X_CONTENT_TYPE_OPTIONS,
        },
    },
};

use super::answer::HttpResponse;

const STYLE: &str = "html{color-scheme:light dark;font:1.1rem/1.5 system-ui,sans-serif}\
    body{max-width:34rem;margin:15vh auto;padding:0 1.2rem;overflow-wrap:anywhere}\
    h1{font-size:1.5rem;line-height:1.25}a{display:inline-block;margin:.5rem 1.5rem .5rem 0}";

/// Reloads a page whose URL has a fragment. For such a URL, the header `Refresh` only scrolls to the fragment.
const RELOAD_SCRIPT: &str = "if(location.hash)setTimeout(()=>location.reload(),5e3)";

/// The error page's Content-Security-Policy, which allows only its inline style and script.
static POLICY: LazyLock<HeaderValue> = LazyLock::new(|| {
    let [style, script] = [STYLE, RELOAD_SCRIPT].map(|text| BASE64_STANDARD.encode(Sha256::digest(text)));
    let policy = format!(
        "default-src 'none'; style-src 'sha256-{style}'; script-src 'sha256-{script}'; base-uri 'none'; \
         frame-ancestors 'none'"
    );
    HeaderValue::from_str(&policy).expect("base64 can be in a header")
});

/// The content of an HTML error page.
pub(super) struct Notice<'a> {
    pub(super) title: &'a str,
    pub(super) text: &'a str,
    /// The label and URL of each link, most useful first.
    pub(super) links: &'a [(&'a str, &'a str)],
}

/// Returns true if the request is a browser navigation. Uses `Sec-Fetch-Mode`, or else `Accept`, because over plain
/// HTTP browsers send `Sec-Fetch-Mode` only to loopback addresses.
pub fn is_opened_by_person(headers: &HeaderMap) -> bool {
    headers.get("sec-fetch-mode").map_or_else(|| prefers_html(headers), |mode| mode == "navigate")
}

/// Returns true if `Accept` lists HTML first, as in a browser navigation, even if a service worker forwards it.
pub(super) fn prefers_html(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).is_some_and(|kinds| kinds.as_bytes().starts_with(b"text/html"))
}

impl Notice<'_> {
    pub(super) fn answer(&self, status: StatusCode) -> HttpResponse {
        self.render(status, false)
    }

    /// Returns the page. If it `reloads`, the browser requests its URL again after five seconds.
    fn render(&self, status: StatusCode, reloads: bool) -> HttpResponse {
        let links: String =
            self.links.iter().map(|(text, to)| format!("<a href=\"{}\">{}</a>", escape(*to), escape(*text))).collect();
        let (title, text) = (escape(self.title), escape(sentence(self.text)));
        let script = if reloads { format!("<script>{RELOAD_SCRIPT}</script>") } else { String::new() };
        let page = format!(
            "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\">\
             <meta name=\"viewport\" content=\"width=device-width\"><title>{title}</title><style>{STYLE}</style>\
             <h1>{title}</h1><p>{text}</p><p>{links}</p>{script}</html>\n"
        );
        let mut answer = Response::new(Body::new(Full::<Bytes>::from(page)));
        *answer.status_mut() = status;
        let headers = answer.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.insert(VARY, HeaderValue::from_static("accept, sec-fetch-mode"));
        headers.insert(CONTENT_SECURITY_POLICY, POLICY.clone());
        if reloads {
            headers.insert(REFRESH, HeaderValue::from_static("5"));
        }
        answer
    }
}

/// Response extension that marks a status and body chosen by the application, which [`explain`] must not replace.
#[derive(Clone, Copy)]
pub(crate) struct ChosenByApplication;

/// Converts a node's JSON or text error response to an HTML page. Returns other responses unchanged, including the
/// application's own errors.
pub async fn explain(answer: HttpResponse) -> HttpResponse {
    let status = answer.status();
    let is_page = answer.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"));
    let is_error = status.is_client_error() || status.is_server_error();
    let is_chosen = answer.extensions().get::<ChosenByApplication>().is_some();
    if !is_error || is_page || is_chosen || answer.headers().contains_key(CONTENT_ENCODING) {
        return answer;
    }
    let (parts, body) = answer.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let Some(reason) = reason(&body) else { return Response::from_parts(parts, Body::new(Full::new(body))) };
    let (title, may_work_later) = match status {
        StatusCode::UNAUTHORIZED => ("Please log in", true),
        StatusCode::FORBIDDEN => ("You may not open this page", false),
        StatusCode::NOT_FOUND => ("There is no such page", false),
        StatusCode::MISDIRECTED_REQUEST => ("This address leads nowhere", false),
        StatusCode::TOO_MANY_REQUESTS => ("Too many requests", true),
        StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => {
            ("Please wait a moment", true)
        }
        _ => ("This didn't work", true),
    };
    let again = [("Try again", "")];
    let links = if may_work_later { &again[..] } else { &[] };
    let mut page = Notice { title, text: &reason, links }.render(status, status == StatusCode::SERVICE_UNAVAILABLE);
    // Keep the original response's other headers, such as `Allow` and the CORS headers.
    let mut headers = parts.headers;
    headers.remove(CONTENT_LENGTH);
    for (name, value) in page.headers() {
        headers.insert(name.clone(), value.clone());
    }
    *page.headers_mut() = headers;
    page
}

/// Extracts the message from an error body. Returns None for JSON that isn't in the node's error format.
fn reason(body: &[u8]) -> Option<String> {
    let Ok(error) = serde_json::from_slice::<Value>(body) else {
        return Some(String::from_utf8_lossy(body).trim().to_owned());
    };
    error["failed"]["message"].as_str().or(error["invalid"].as_str()).map(str::to_owned)
}

/// Capitalizes `text`, and adds a full stop if needed.
fn sentence(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters.next().into_iter().flat_map(char::to_uppercase);
    let end = if text.is_empty() || text.ends_with(['.', '!', '?']) { "" } else { "." };
    first.chain(letters).collect::<String>() + end
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::{super::answer::HttpError, *};

    async fn text_of(answer: HttpResponse) -> String {
        String::from_utf8(answer.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
    }

    #[tokio::test]
    async fn error_becomes_a_page_that_escapes_its_reason() {
        let answer = explain(HttpError::from(Status::unavailable("no <primary> yet")).into()).await;
        assert_eq!((answer.status().as_u16(), answer.headers()[REFRESH].as_bytes()), (503, &b"5"[..]));
        let page = text_of(answer).await;
        assert!(
            page.contains("<p>No &lt;primary&gt; yet.</p>") && page.contains("<a href=\"\">Try again</a>"),
            "{page}"
        );
    }

    #[tokio::test]
    async fn answers_of_the_application_stay_as_they_are() {
        let refused = Bytes::from_static(br#"{"error":"the lot is sold"}"#);
        let answer = explain(super::super::answer::module_answer(refused.clone())).await;
        assert_eq!((answer.status().as_u16(), text_of(answer).await.into_bytes()), (409, refused.to_vec()));
    }

    #[test]
    fn browsers_and_programs_are_told_apart() {
        let opens = |name: &'static str, value: &'static str| {
            is_opened_by_person(&[(name.parse().unwrap(), HeaderValue::from_static(value))].into_iter().collect())
        };
        assert!(opens("sec-fetch-mode", "navigate") && opens("accept", "text/html,application/xhtml+xml,*/*;q=0.8"));
        assert!(!opens("sec-fetch-mode", "cors") && !opens("accept", "*/*") && !opens("x-test", "1"));
    }
}
