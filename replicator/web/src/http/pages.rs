//! Serves the web page that the active module contains.

mod part;

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Instant,
};

use bytes::Bytes;
use http_body_util::Full;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use replicator_calls::current_state;
use replicator_node::{CurrentState, Node};
use replicator_types::ModuleHash;
use serde_json::json;
use tonic::{
    body::Body,
    codegen::http::{
        self, HeaderMap, StatusCode, Uri,
        header::{
            ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_RANGE, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG,
            HeaderValue, IF_NONE_MATCH, IF_RANGE, LOCATION, RANGE, VARY, X_CONTENT_TYPE_OPTIONS,
        },
    },
};

use self::part::Part;
use super::{
    answer::{HttpError, HttpResponse},
    arguments::decoded,
    compression::accepts_gzip,
    notice::prefers_html,
};
use crate::{
    DEADLINE,
    memory::BodyMemory,
    origins::Members,
    page::{File, Found, Page},
};

/// `Cache-Control` for content-hashed files: cache for a year, without revalidating.
const FOR_EVER: &str = "public, max-age=31536000, immutable";
/// `Cache-Control` for other files: revalidate before each use.
const REVALIDATED: &str = "no-cache";

/// File name and source of the service worker that is served with every page. The node prepends the constant `nodes`.
const WORKER: (&str, &str) = ("replicator-worker.js", include_str!("pages/worker.js"));
/// The characters of a path that aren't allowed in a quoted string of a header.
const QUOTED: AsciiSet = CONTROLS.add(b'"').add(b'\\');

/// A module's hash, and its page if it has one.
type KnownPage = (ModuleHash, Option<Arc<Page>>);

/// Serves the module's web page. Caches the pages of the active and the previous module.
#[derive(Clone)]
pub struct Pages {
    node: Arc<Node>,
    members: Members,
    known: Arc<Mutex<Vec<KnownPage>>>,
}

impl Pages {
    pub fn new(node: Arc<Node>, members: Members) -> Self {
        Self { node, members, known: Arc::default() }
    }

    /// The URLs of all nodes, for browsers. Empty if `public_url` is set, because logins are valid only for that URL.
    pub(super) fn nodes(&self) -> Vec<String> {
        if self.node.config().access.public_url.is_some() {
            return Vec::new();
        }
        let scheme = if self.node.config().tls.is_some() { "https" } else { "http" };
        (self.members)().iter().map(|address| format!("{scheme}://{address}")).collect()
    }

    /// The page of the active module.
    pub(super) async fn active_module_page(&self, state: &CurrentState) -> Option<Arc<Page>> {
        self.page_of(state.module, state).await
    }

    async fn page_of(&self, module: ModuleHash, state: &CurrentState) -> Option<Arc<Page>> {
        let known =
            |known: &[KnownPage]| known.iter().find(|(known, _)| *known == module).map(|(_, page)| page.clone());
        if let Some(page) = known(&self.known.lock().unwrap_or_else(PoisonError::into_inner)) {
            return page;
        }
        let bytes = match self.node.modules.bytes(module).await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return None, // The module may arrive later.
            Err(error) => {
                tracing::warn!(%module, %error, "can't read the module, so its web page isn't served");
                return None;
            }
        };
        let page = Page::of(&bytes).unwrap_or_else(|error| {
            tracing::warn!(%module, error, "the module's web page isn't served");
            self.node.module_log().warn(&format!("the module's web page isn't served: {error}"));
            None
        });
        let page = page.map(Arc::new);
        let needed = [Some(state.module), state.previous_module];
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|(known, _)| *known != module && needed.contains(&Some(*known)));
        known.push((module, page.clone()));
        page
    }

    /// Serves the file at the path of `uri`. A missing file is looked up in the previous module, for pages loaded
    /// before the last activation. A possible client-side route falls back to `200.html`, the nearest `404.html`, or
    /// `index.html`.
    pub(super) async fn answer(&self, uri: &Uri, headers: &HeaderMap) -> Result<HttpResponse, HttpError> {
        let missing = |why: &str| HttpError::invalid(StatusCode::NOT_FOUND, why);
        let state = current_state(&self.node, Instant::now() + DEADLINE).await?;
        let page = self.active_module_page(&state).await;
        let page = page.ok_or_else(|| {
            missing("this application has no web page; there are /v1/call/METHOD, /v1/query/METHOD, /v1/events/TOPIC and /v1/interface")
        })?;
        let path = decoded(uri.path());
        let path = path.trim_start_matches('/');
        let request = Request { uri, headers };
        match page.find(path) {
            Some(Found::File(file)) => return self.file(&page, file, StatusCode::OK, &request),
            Some(Found::Folder) => return Ok(request.redirect(|name| format!("./{name}/"))),
            Some(Found::NoFolder) => return Ok(request.redirect(|name| format!("../{name}"))),
            None if path == WORKER.0 => {
                let text = format!("const nodes = {};\n{}", json!(self.nodes()), WORKER.1);
                return self.file(&page, &File::new(WORKER.0, text.into(), false), StatusCode::OK, &request);
            }
            None => {}
        }
        // A module that 0.8 has built may contain hidden files such as `.env`, which its rebuild must take offline.
        let is_hidden = path.split('/').any(|name| name.starts_with('.'));
        let previous = state.previous_module.filter(|_| !prefers_html(headers) && !is_hidden);
        if let Some(previous) = previous
            && let Some(previous) = self.page_of(previous, &state).await
            && let Some(file) = previous.file(path)
        {
            return self.file(&previous, file, StatusCode::OK, &request);
        }
        let fallbacks = || {
            let app = || page.file("200.html").map(|file| (file, StatusCode::OK));
            let not_found = || page.closest(path, "404.html").map(|file| (file, StatusCode::NOT_FOUND));
            let index = || page.file("index.html").map(|file| (file, StatusCode::OK));
            app().or_else(not_found).or_else(index)
        };
        let is_route = !path.rsplit('/').next().unwrap_or_default().contains('.') || prefers_html(headers);
        let fallback = is_route.then(fallbacks).flatten();
        let (file, status) = fallback.ok_or_else(|| missing("the web page has no such file"))?;
        self.file(&page, file, status, &request)
    }

    /// Builds the response for `file`, honouring conditional and range requests.
    fn file(
        &self,
        page: &Page,
        file: &File,
        status: StatusCode,
        request: &Request<'_>,
    ) -> Result<HttpResponse, HttpError> {
        let asked = request.headers;
        // Ranges count the bytes of the uncompressed file.
        let is_gzip = file.is_compressed && !asked.contains_key(RANGE) && accepts_gzip(asked);
        let tag = format!("\"{}{}\"", file.tag, if is_gzip { "-gzip" } else { "" });
        let damaged = || HttpError::invalid(StatusCode::INTERNAL_SERVER_ERROR, "the file in the module is corrupt");
        let text = |text: String| HeaderValue::from_bytes(text.as_bytes()).map_err(|_| damaged());
        let mut answer = http::Response::new(Body::empty());
        *answer.status_mut() = status;
        if status == StatusCode::OK && asked.get_all(IF_NONE_MATCH).iter().any(|known| matches(known, &tag)) {
            *answer.status_mut() = StatusCode::NOT_MODIFIED;
        } else {
            let content = if is_gzip { Some(file.stored()) } else { file.plain() }.ok_or_else(damaged)?;
            let is_same = asked.get(IF_RANGE).is_none_or(|known| *known == *tag);
            let range = asked.get(RANGE).filter(|_| status == StatusCode::OK && is_same);
            let length = content.len();
            let content = match range.map_or(Part::Whole, |range| Part::of(range, length)) {
                Part::Whole => content,
                Part::Bytes(part) => {
                    let range = format!("bytes {}-{}/{length}", part.start, part.end - 1);
                    answer.headers_mut().insert(CONTENT_RANGE, text(range)?);
                    *answer.status_mut() = StatusCode::PARTIAL_CONTENT;
                    // Copy, because a slice would keep the whole temporarily decompressed file in memory.
                    if file.is_compressed { Bytes::copy_from_slice(&content[part]) } else { content.slice(part) }
                }
                Part::Outside => {
                    answer.headers_mut().insert(CONTENT_RANGE, text(format!("bytes */{length}"))?);
                    *answer.status_mut() = StatusCode::RANGE_NOT_SATISFIABLE;
                    Bytes::new()
                }
            };
            *answer.body_mut() = Body::new(Full::new(content));
            if is_gzip || !file.is_compressed {
                answer.extensions_mut().insert(BodyMemory::Shared);
            }
        }
        let headers = answer.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(file.content_type));
        headers.insert(ETAG, text(tag)?);
        headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        // Vary by `origin`, because only responses to requests with an `Origin` have CORS headers.
        headers.insert(VARY, HeaderValue::from_static("accept-encoding, origin"));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        let kept = if file.is_immutable { FOR_EVER } else { REVALIDATED };
        headers.insert(CACHE_CONTROL, HeaderValue::from_static(kept));
        if is_gzip {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        if file.content_type.starts_with("text/html") || file.content_type.starts_with("image/svg") {
            let nodes = self.nodes();
            headers.insert(CONTENT_SECURITY_POLICY, text(page.content_security_policy(file, &nodes))?);
            headers.insert("server-timing", text(server_timing(&page.id, request.uri, &nodes))?);
        }
        Ok(answer)
    }
}

struct Request<'a> {
    uri: &'a Uri,
    headers: &'a HeaderMap,
}

impl Request<'_> {
    /// Redirects to add or remove a trailing slash. `to` maps the last path segment to the new location. The location
    /// is relative, because a proxy may have stripped a path prefix.
    fn redirect(&self, to: impl FnOnce(&str) -> String) -> HttpResponse {
        let path = quoted(self.uri.path());
        let name = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
        let query = self.uri.query().map(|query| format!("?{}", quoted(query))).unwrap_or_default();
        let location = HeaderValue::from_bytes(format!("{}{query}", to(name)).as_bytes());
        let mut answer = http::Response::new(Body::empty());
        *answer.status_mut() = StatusCode::MOVED_PERMANENTLY;
        let headers = answer.headers_mut();
        headers.extend(location.ok().map(|location| (LOCATION, location)));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static(REVALIDATED));
        answer
    }
}

/// Builds the `Server-Timing` value that passes the page's id, the requested path and the nodes' URLs to the page's
/// script. By comparing the path with its own, the script detects a prefix that a proxy has stripped.
fn server_timing(page: &str, uri: &Uri, nodes: &[String]) -> String {
    let nodes = if nodes.is_empty() { String::new() } else { format!(", nodes;desc=\"{}\"", nodes.join(" ")) };
    format!("page;desc=\"{page}\", path;desc=\"{}\"{nodes}", quoted(uri.path()))
}

/// Encodes the characters that can't be in a quoted string of a header.
fn quoted(text: &str) -> String {
    utf8_percent_encode(text, &QUOTED).to_string()
}

/// Returns true if the `If-None-Match` value `known` matches `tag`. Ignores `W/`, which a compressing proxy may have
/// added.
fn matches(known: &HeaderValue, tag: &str) -> bool {
    let known = known.to_str().unwrap_or_default();
    known.split(',').map(str::trim).any(|known| known == "*" || known.trim_start_matches("W/") == tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etag_headers_are_parsed() {
        let value = HeaderValue::from_static;
        assert!(matches(&value("\"a\", W/\"b\""), "\"b\"") && matches(&value("*"), "\"b\""));
        assert!(!matches(&value("\"a\""), "\"b\""));
    }

    #[test]
    fn redirects_are_relative_and_keep_the_query() {
        let (uri, headers) = (Uri::from_static("/a/b%20c?from=mail"), HeaderMap::new());
        let redirect = |to: fn(&str) -> String| Request { uri: &uri, headers: &headers }.redirect(to);
        assert_eq!(redirect(|name| format!("./{name}/")).headers()[LOCATION], "./b%20c/?from=mail");
        assert_eq!(redirect(|name| format!("../{name}")).headers()[LOCATION], "../b%20c?from=mail");
    }

    #[test]
    fn page_learns_its_path_and_the_nodes() {
        let timing = server_timing("1f", &Uri::from_static("/lots/7?a"), &["http://n1:1".into(), "http://n2:1".into()]);
        assert_eq!(timing, r#"page;desc="1f", path;desc="/lots/7", nodes;desc="http://n1:1 http://n2:1""#);
    }
}
