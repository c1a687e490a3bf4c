//! The host's part in one HTTP request to a route or a webhook, without any I/O. Nodes compile this file too, so that
//! they and the test harnesses behave alike.
//!
//! The host calls the module with [`Exchange::request`], and passes the result to [`Exchange::receive`]. If the module
//! needs a password hashed, the host does that, and calls the module again.

use std::{collections::BTreeSet, mem};

use super::{
    fields::Format,
    form,
    stand_ins::{Digest, Edit, StandIns, is_listed, replace, stand_ins_in},
    wire::{self, Hashed, Headers, Need, Once, Outcome, RequestHead, ResponseHead, RouteSettings, find_header},
};

/// Headers that belong to one connection. The host sets them itself.
pub const CONNECTION_HEADERS: [&str; 7] =
    ["connection", "content-length", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];
/// Maximum length of a path with its query.
const TARGET_BYTES_MAX: usize = 8 << 10;
/// Maximum number of passwords that one request may have hashed or checked.
const HASHES_MAX: usize = 4;
/// The number of tokens that a request can hand out: an access token and a refresh token.
const NEW_TOKENS: usize = 2;

/// Why the host responds with an error of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    pub status: u16,
    pub why: String,
}

impl From<String> for Rejection {
    fn from(why: String) -> Self {
        Self { status: 400, why }
    }
}

/// What the host must do after the module's response.
pub enum Step<'a> {
    /// Send this response to the client.
    Respond(ResponseHead, Vec<u8>),
    /// Compute the result of `need`, pass it to [`Exchange::add_hash`], and call the module again.
    Hash { need: Need, password: &'a str },
    /// The module's response is no HTTP response. Pass it on as for any other method.
    Forward,
}

/// One HTTP request, with the secrets that the module doesn't get.
pub struct Exchange<'a> {
    head: RequestHead,
    body: Vec<u8>,
    /// None for a webhook.
    stand_ins: Option<StandIns<'a>>,
    /// Messages for the host's log, about secrets that the author may have forgotten to declare.
    pub warnings: Vec<String>,
}

impl<'a> Exchange<'a> {
    /// Begins a webhook's request, which is passed on unchanged.
    pub fn of_webhook(head: RequestHead, body: Vec<u8>) -> Self {
        Self { head, body, stand_ins: None, warnings: Vec::new() }
    }

    /// Begins a route's request. The names in `head.headers` must be in lower case. `seed` must be secret and random.
    /// `is_vouched` is true if the host has verified the `Authorization` header as a user's.
    ///
    /// # Errors
    /// If the request is malformed or above a limit.
    pub fn of_route(
        settings: &'a RouteSettings,
        (digest, seed): (Digest, [u8; 32]),
        mut head: RequestHead,
        body: &[u8],
        is_vouched: bool,
    ) -> Result<Self, Rejection> {
        let format = check_request(settings, &head, body)?;
        let (mut stand_ins, mut warnings) = (StandIns::new(settings, digest, seed), Vec::new());
        // Register all declared secrets first, so that their repetitions elsewhere are found.
        let headers = declare_headers(settings, &mut stand_ins, mem::take(&mut head.headers))?;
        let query = mem::take(&mut head.query).into_bytes();
        let query_edits = stand_ins.add_fields(&Format::UrlEncoded, &query)?;
        let body_edits = stand_ins.add_fields(&format, body)?;
        stand_ins.check_undeclared(&Format::UrlEncoded, &query, &query_edits)?;
        stand_ins.check_undeclared(&format, body, &body_edits)?;

        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        let mut scope = BTreeSet::new();
        for (name, value, edits) in headers {
            let rewritten = text(stand_ins.rewrite(value.as_bytes(), &edits, true)?);
            match name.as_str() {
                // A user's scope stays when the provider's token is refreshed.
                "authorization" if is_vouched => {}
                "authorization" if rewritten == value => drop(scope.insert(value.clone())),
                _ => scope.extend(stand_ins_in(&rewritten).map(str::to_owned)),
            }
            if rewritten == value && !value.is_empty() && looks_like_token(&name) {
                warnings.push(format!("the header {name:.50} is logged; if it is a secret, add it to `tokens`"));
            }
            head.headers.push((name, rewritten));
        }
        head.path = text(stand_ins.rewrite(head.path.as_bytes(), &[], true)?);
        head.query = text(stand_ins.rewrite(&query, &query_edits, true)?);
        let new_body = stand_ins.rewrite(body, &body_edits, true)?;
        head.passwords = stand_ins.passwords.iter().map(|password| password.stand_in.clone()).collect();
        if is_query(&head.verb) {
            (head.seed, warnings) = (stand_ins.draw(), Vec::new());
            return Ok(Self { head, body: Vec::new(), stand_ins: Some(stand_ins), warnings });
        }

        if let Some(key) = find_header(&head.headers, "idempotency-key").map(str::to_owned) {
            let query = stand_ins.rewrite(&query, &query_edits, false)?;
            let mut body = stand_ins.rewrite(body, &body_edits, false)?;
            // A client draws a new boundary for each attempt.
            let content_type = find_header(&head.headers, "content-type").unwrap_or_default();
            if let (Format::Multipart(_), Some(boundary)) = (&format, form::parameter(content_type, "boundary")) {
                body = replace(body, &boundary, "", |_, _| true);
            }
            // These headers may identify a user whom only the module knows, and who mustn't get another's response.
            let is_login = |name: &str| name == "cookie" || name != "authorization" && looks_like_token(name);
            let logins = head.headers.iter().filter(|(name, _)| is_login(name)).flat_map(|(_, value)| [value, "\n"]);
            let start = [&head.verb, &head.path, "\n"].into_iter().chain(logins).collect::<String>();
            let fingerprint = digest(&[start.as_bytes(), &query, b"\n", &body]);
            head.once = Some(Once { key, scope: digest(&[String::from_iter(scope).as_bytes()]), fingerprint });
        }
        head.headers.push(("content-length".to_owned(), new_body.len().to_string()));
        head.tokens = (0..NEW_TOKENS).map(|_| stand_ins.draw_token()).collect();
        warnings.extend(stand_ins.warning.take());
        Ok(Self { head, body: new_body, stand_ins: Some(stand_ins), warnings })
    }

    /// Whether the module gets the request as a query, which isn't logged.
    pub fn is_query(&self) -> bool {
        self.stand_ins.is_some() && is_query(&self.head.verb)
    }

    pub fn has_passwords(&self) -> bool {
        !self.head.passwords.is_empty()
    }

    /// Encodes the next call of the module.
    pub fn request(&self) -> Vec<u8> {
        wire::encode_request(&self.head, &self.body)
    }

    /// Encodes a webhook's call for a module of release 0.7 or earlier.
    pub fn released_request(&self) -> Vec<u8> {
        let (method, webhook) = (self.head.webhook.as_deref(), wire::webhook_json(&self.head, &self.body));
        serde_json::json!({ method.unwrap_or_default(): { "webhook": webhook } }).to_string().into()
    }

    /// Stores the result of a [`Step::Hash`]: the new hash, the need's hash if the password matches it, or else None.
    pub fn add_hash(&mut self, need: Need, hash: Option<String>) {
        self.head.hashes.push(Hashed { need, hash });
    }

    /// Interprets the module's response.
    ///
    /// # Errors
    /// If the response breaks a rule.
    pub fn receive(&mut self, response: &[u8]) -> Result<Step<'_>, Rejection> {
        let fault = |why: String| Rejection { status: 500, why };
        let (mut head, mut body, is_committed) = match wire::decode_response(response) {
            None => return Ok(Step::Forward),
            Some((Outcome::Ok(head), body)) => (head, body, !self.is_query()),
            Some((Outcome::Error(head), body)) => (head, body, false),
            Some((Outcome::Needs(need), _)) => {
                let password = self.stand_ins.as_ref().and_then(|stand_ins| stand_ins.passwords.get(need.password));
                let password = password.filter(|_| self.head.hashes.len() < HASHES_MAX);
                let why = || fault(format!("a request can hash or check at most {HASHES_MAX} of its passwords"));
                return Ok(Step::Hash { need, password: &password.ok_or_else(why)?.text });
            }
        };
        if is_committed && self.has_passwords() && self.head.hashes.is_empty() {
            let why = "a request has a password that was neither hashed nor checked; the handler got random letters";
            self.warnings.push(why.to_owned());
        }
        let Some(stand_ins) = &self.stand_ins else { return Ok(Step::Respond(head, body)) };
        for (name, value) in &mut head.headers {
            name.make_ascii_lowercase();
            *value = String::from_utf8_lossy(&stand_ins.restore(mem::take(value).into(), name == "set-cookie")).into();
            // The browser would send this cookie back, and each of its requests would be rejected.
            if name == "set-cookie" && stand_ins_in(value).next().is_some() {
                let kept = if is_committed { "; the request's changes are kept" } else { "" };
                return Err(fault(format!("a cookie has a token's stand-in that the node can't turn back{kept}")));
            }
        }
        head.headers.retain(|(name, _)| !CONNECTION_HEADERS.contains(&&**name) && !name.starts_with("access-control-"));
        body = stand_ins.restore(body, false);
        Ok(Step::Respond(head, body))
    }
}

/// Whether a route's request with this verb is a query.
pub fn is_query(verb: &str) -> bool {
    matches!(verb, "GET" | "HEAD")
}

/// Checks a request's limits and syntax, and returns the format of its body.
fn check_request(settings: &RouteSettings, head: &RequestHead, body: &[u8]) -> Result<Format, Rejection> {
    let header = |name| find_header(&head.headers, name);
    let bytes = head.path.len() + head.query.len();
    if bytes > TARGET_BYTES_MAX {
        let why = format!("the path and the query have {bytes} bytes; at most {TARGET_BYTES_MAX}");
        return Err(Rejection { status: 414, why });
    }
    if header("idempotency-key") == Some("") && !is_query(&head.verb) {
        return Err("the Idempotency-Key is empty: give each call a key of its own, or leave it out".to_owned().into());
    }
    match header("content-encoding").filter(|encoding| !encoding.eq_ignore_ascii_case("identity")) {
        None => Ok(Format::of(header("content-type").unwrap_or_default(), body)?),
        Some(_) if settings.passwords.is_empty() => Ok(Format::Opaque),
        Some(_) => Err(Rejection { status: 415, why: "send the body without a content-encoding".to_owned() }),
    }
}

/// Drops the headers and cookies that a module never gets, and registers the declared tokens among the others.
/// Returns each header's name, value and edits.
fn declare_headers(
    settings: &RouteSettings,
    stand_ins: &mut StandIns<'_>,
    headers: Headers,
) -> Result<Vec<(String, String, Vec<Edit>)>, String> {
    let (mut kept, mut cookies, mut cookie_edits) = (Vec::with_capacity(headers.len()), String::new(), Vec::new());
    for (name, value) in headers {
        // A scheme such as `Bearer` isn't secret.
        let is_scheme = |word: &&str| word.len() <= 16 && word.bytes().all(|byte| byte.is_ascii_alphabetic());
        let scheme = value.split_once(' ').map(|(word, _)| word).filter(is_scheme).unwrap_or_default();
        let edits = match name.as_str() {
            name if CONNECTION_HEADERS.contains(&name) || name == "proxy-authorization" => continue,
            "authorization" if scheme.eq_ignore_ascii_case("basic") => continue,
            "cookie" => {
                // A proxy may join cookies as `theme=a, sid=TOKEN`. Drop that, or the token is logged in `theme`.
                let hides_token = |pair| wire::cookie_names(pair).skip(1).any(|it| is_listed(&settings.tokens, it));
                for pair in value.split(';').filter(|pair| !wire::has_node_cookie(pair) && !hides_token(pair)) {
                    let (name, value) = pair.trim().split_once('=').unwrap_or_default();
                    if is_listed(&settings.tokens, name) || is_listed(&settings.cookies, name) {
                        cookies.extend([if cookies.is_empty() { "" } else { "; " }, name, "=", value]);
                    }
                    if is_listed(&settings.tokens, name) {
                        let token = form::decode(value.trim_matches('"').as_bytes(), b'+');
                        let range = cookies.len() - value.len()..cookies.len();
                        cookie_edits.push(stand_ins.add_token(String::from_utf8_lossy(&token).into(), range)?);
                    }
                }
                continue;
            }
            // The query of the referring page may have secrets under any name.
            "referer" => {
                kept.push((name, value.split('?').next().unwrap_or_default().to_owned(), Vec::new()));
                continue;
            }
            name if is_listed(&settings.tokens, name) => {
                let token = value[scheme.len()..].trim_start();
                vec![stand_ins.add_token(token.to_owned(), value.len() - token.len()..value.len())?]
            }
            _ => Vec::new(),
        };
        kept.push((name, value, edits));
    }
    kept.extend((!cookies.is_empty()).then(|| ("cookie".to_owned(), cookies, cookie_edits)));
    Ok(kept)
}

fn looks_like_token(header: &str) -> bool {
    ["auth", "token", "secret", "api-key", "apikey", "passw"].iter().any(|word| header.contains(word))
        && !header.contains("srf")
}
