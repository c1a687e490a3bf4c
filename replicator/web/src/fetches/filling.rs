//! Builds the outgoing HTTP request from a module's fetch: substitutes the host's secrets for placeholders, and adds
//! the idempotency key.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use hyper::{
    Method, Request,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderName, HeaderValue},
};
use percent_encoding::{percent_decode_str, utf8_percent_encode};
use replicator_node::config::{FetchHost, SecretError, SecretPlace};
use url::Url;

use super::message::FetchRequest;
use crate::{
    client::{WebError, parse_url},
    credentials::ENCODED_IN_FETCH,
};

/// The header by which a server recognises a retry.
const KEY_HEADER: HeaderName = HeaderName::from_static("idempotency-key");
/// The beginning of a placeholder such as `{secret:sms}`.
const PLACEHOLDER: &str = "{secret:";

impl From<SecretError> for WebError {
    fn from(error: SecretError) -> Self {
        // Retry if the file is unreadable: the secret may be in the middle of a rotation.
        Self { is_final: !matches!(error, SecretError::Unreadable { .. }), ..Self::invalid(error.to_string()) }
    }
}

/// Request extension that lists the secrets substituted into the request.
#[derive(Clone, Default)]
pub(super) struct FilledSecrets(pub(super) Vec<String>);

impl FilledSecrets {
    /// Returns true if `url` contains one of the secrets, under up to three layers of percent-encoding (as in nested
    /// URLs).
    pub(super) fn appear_in(&self, url: &str) -> bool {
        let decode = |text: &String| Some(percent_decode_str(text).decode_utf8_lossy().into_owned());
        let mut forms = std::iter::successors(Some(url.to_owned()), decode).take(4);
        forms.any(|text| self.0.iter().any(|secret| !secret.is_empty() && text.contains(secret)))
    }
}

/// Splits the userinfo off a URL: `https://ann:pw@a.example/` becomes `https://a.example/` and `ann:pw`.
///
/// Follows the URL Standard, but avoids [`Url`], which would percent-encode the userinfo. A placeholder would then be
/// indistinguishable from text that the module has escaped.
fn take_user(url: &str) -> (String, &str) {
    let rest = url.split_once(':').map_or("", |(_, rest)| rest).trim_start_matches(['/', '\\', '\t', '\r']);
    match rest.split(['/', '\\', '?', '#']).next().unwrap_or_default().rfind('@') {
        Some(at) => ([&url[..url.len() - rest.len()], &rest[at + 1..]].concat(), &rest[..at]),
        None => (url.to_owned(), ""),
    }
}

/// Returns true if an `Authorization` value has a placeholder inside its base64-encoded Basic credentials.
fn hides_placeholder(authorization: &str) -> bool {
    let decoded = BASE64_STANDARD.decode(authorization.rsplit(' ').next().unwrap_or_default());
    decoded.is_ok_and(|user| String::from_utf8_lossy(&user).contains(PLACEHOLDER))
}

/// Returns the error for an encoded placeholder. These are never substituted, because a module wouldn't detect them in
/// user input.
fn hidden_placeholder() -> WebError {
    WebError::invalid(
        "the user or password has an encoded placeholder, which gets no secret; write the URL as \
         https://USER:{secret:NAME}@HOST/",
    )
}

impl FetchRequest {
    /// Parses the URL without substituting secrets, to determine the destination.
    pub(super) fn server(&self) -> Result<Url, WebError> {
        parse_url(&self.url, None)
    }

    /// Returns the idempotency key to send: the module's own header if set, or else `default`. GET and HEAD get no
    /// default.
    pub(super) fn key<'a>(&'a self, default: &'a str) -> Option<&'a str> {
        let own = self.headers.iter().find(|(name, _)| *name == KEY_HEADER).map(|(_, key)| key.as_str());
        own.or_else(|| (!matches!(self.method, Method::GET | Method::HEAD)).then_some(default))
    }

    /// Builds the HTTP request with the secrets of `host`, and marks headers with secrets as sensitive. `key` is the
    /// default idempotency key. Blocks on reading secret files.
    pub(super) fn fill_in(&self, host: &FetchHost, key: &str) -> Result<Request<Bytes>, WebError> {
        // The error must not quote the request, which contains secrets by then.
        let invalid = || WebError::invalid("the URL or a header isn't valid HTTP");
        let header = |name| self.headers.iter().find(|(own, _)| *own == name).map(|(_, value)| value.as_str());
        let (url, user) = take_user(&self.url);
        let server = self.server()?;
        let mut filler = Filler { host, has_tls: server.scheme() == "https", filled: FilledSecrets::default() };
        let url = parse_url(&filler.fill_url(&url)?, None)?;
        if url.origin() != server.origin() {
            return Err(invalid());
        }
        let mut request = Request::builder().method(&self.method).uri(url.as_str());
        for (name, text) in &self.headers {
            let value = filler.fill(text, &SecretPlace::Header(name.clone()), str::to_owned)?;
            let mut value = HeaderValue::try_from(value.into_bytes()).map_err(|_| invalid())?;
            value.set_sensitive(text.contains(PLACEHOLDER));
            request = request.header(name, value);
        }
        if header(AUTHORIZATION).is_some_and(hides_placeholder) {
            return Err(hidden_placeholder());
        }
        if header(AUTHORIZATION).is_none()
            && let Some(user) = filler.fill_user(user)?
        {
            request = request.header(AUTHORIZATION, format!("Basic {}", BASE64_STANDARD.encode(user)));
        }
        if let Some(key) = self.key(key).filter(|_| header(KEY_HEADER).is_none()) {
            request = request.header(KEY_HEADER, key);
        }
        // A body that isn't UTF-8 is sent unchanged. It may hold a user's file, which older SDKs don't check for
        // placeholders.
        let body = match std::str::from_utf8(&self.body) {
            Ok(text) if self.has_secrets_in_body => {
                filler.fill(text, &SecretPlace::Body, escaping_for(header(CONTENT_TYPE).unwrap_or_default()))?.into()
            }
            _ => self.body.clone(),
        };
        request.extension(filler.filled).body(body).map_err(|_| invalid())
    }
}

/// Returns the function that escapes a secret for a body of type `content_type`.
fn escaping_for(content_type: &str) -> fn(&str) -> String {
    match content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase().as_str() {
        "application/x-www-form-urlencoded" => encode,
        json if json.contains("json") => |secret| {
            let quoted = serde_json::Value::from(secret).to_string();
            quoted[1..quoted.len() - 1].to_owned()
        },
        _ => str::to_owned,
    }
}

fn encode(secret: &str) -> String {
    utf8_percent_encode(secret, ENCODED_IN_FETCH).to_string()
}

/// Substitutes a host's secrets into the parts of one request, and records which secrets it used.
struct Filler<'a> {
    host: &'a FetchHost,
    has_tls: bool,
    filled: FilledSecrets,
}

impl Filler<'_> {
    /// Substitutes percent-encoded secrets into the path and the query parameters of `url`.
    fn fill_url(&mut self, url: &str) -> Result<String, SecretError> {
        let (path, query) = url.split_at(url.find('?').map_or(url.len(), |at| at + 1));
        let mut filled = self.fill(path, &SecretPlace::Path, encode)?;
        for parameter in query.split_inclusive('&') {
            let name = parameter.split_once('=').map_or("", |(name, _)| name);
            filled += &self.fill(parameter, &SecretPlace::Parameter(name.to_owned()), encode)?;
        }
        Ok(filled)
    }

    /// Converts a URL's userinfo to the decoded `USER:PASSWORD` for Basic authentication, with secrets substituted.
    /// Returns None if both are empty.
    fn fill_user(&mut self, user: &str) -> Result<Option<Vec<u8>>, WebError> {
        let decode = |text: &str| percent_decode_str(&text.replace(['\t', '\r'], "")).collect::<Vec<u8>>();
        if String::from_utf8_lossy(&decode(user)).matches(PLACEHOLDER).count() > user.matches(PLACEHOLDER).count() {
            return Err(hidden_placeholder());
        }
        let mut filled = decode(&self.fill(user, &SecretPlace::Header(AUTHORIZATION), encode)?);
        if !filled.contains(&b':') {
            filled.push(b':');
        }
        if user.contains(PLACEHOLDER) {
            self.filled.0.push(BASE64_STANDARD.encode(&filled));
        }
        Ok((filled != b":").then_some(filled))
    }

    /// Replaces each `{secret:NAME}` in `text` with the encoded secret, if the host allows secrets in `place`.
    /// `{secret:}` is the escape for a literal `{secret:`.
    fn fill(&mut self, text: &str, place: &SecretPlace, encode: fn(&str) -> String) -> Result<String, SecretError> {
        let (mut filled, mut rest) = (String::with_capacity(text.len()), text);
        while let Some((before, after)) = rest.split_once(PLACEHOLDER)
            && let Some((name, after)) = after.split_once('}')
        {
            filled += before;
            filled += &match name {
                "" => PLACEHOLDER.to_owned(),
                name if self.host.allows_secrets_in(place) => encode(&self.read_secret(name)?),
                name => format!("{PLACEHOLDER}{name}}}"),
            };
            rest = after;
        }
        Ok(filled + rest)
    }

    fn read_secret(&mut self, name: &str) -> Result<String, SecretError> {
        let secret = self.host.read_secret(name)?;
        if !self.has_tls && !self.host.allows_secrets_over_http() {
            return Err(SecretError::Unencrypted { host: self.host.host.to_string() });
        }
        self.filled.0.push(secret.clone());
        Ok(secret)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(request: &str) -> Result<Request<Bytes>, WebError> {
        filled_with("", request)
    }

    /// Fills in a request for a host that also has these settings.
    fn filled_with(settings: &str, request: &str) -> Result<Request<Bytes>, WebError> {
        let secret = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(secret.path(), "a+b/c\n").unwrap();
        let host = format!("host = \"sms.example\"\nsecret_files = {{ sms = {:?} }}\n{settings}", secret.path());
        let request = FetchRequest::parse(&Bytes::from(request.to_owned())).unwrap();
        request.fill_in(&toml::from_str(&host).unwrap(), "k1")
    }

    #[test]
    fn secrets_are_filled_in_where_the_request_says_so() {
        let request = filled(
            ":method: POST\n:url: https://u:{secret:sms}@sms.example/{secret:sms}?k={secret:sms}\n\
             x-key: Bearer {secret:sms}\n\nmy text is {secret:sms}",
        )
        .unwrap();
        assert_eq!(request.uri(), "https://sms.example/a%2Bb%2Fc?k=a%2Bb%2Fc");
        assert_eq!(request.headers()["x-key"], "Bearer a+b/c");
        assert_eq!(request.headers()["authorization"], format!("Basic {}", BASE64_STANDARD.encode("u:a+b/c")));
        assert_eq!(request.headers()["idempotency-key"], "k1");
        assert_eq!(request.body(), "my text is {secret:sms}", "a user may have written this text");

        let body = |kind: &str| {
            let head = format!(":method: POST\n:url: https://sms.example\n:secrets: body\ncontent-type: {kind}\n\n");
            filled(&(head + "k={secret:sms}&t={x}")).unwrap().into_body()
        };
        assert_eq!(body("application/x-www-form-urlencoded"), "k=a%2Bb%2Fc&t={x}");
        assert_eq!(body("text/plain"), "k=a+b/c&t={x}");
    }

    #[test]
    fn secret_is_escaped_for_the_type_of_the_body() {
        let secret = "a\"b\\c\n&ä";
        for kind in ["application/json", "Application/vnd.api+JSON; charset=utf-8"] {
            let quoted = format!("\"{}\"", escaping_for(kind)(secret));
            assert_eq!(serde_json::from_str::<String>(&quoted).unwrap(), secret);
        }
        assert_eq!(escaping_for("Application/X-WWW-Form-Urlencoded ; a=b")(secret), "a%22b%5Cc%0A%26%C3%A4");
    }

    /// The expected URLs, users and passwords are those of `new URL` in Node.js 20.
    #[test]
    fn url_is_read_as_by_node_js() {
        for (url, expected) in [
            ("http://a\\@b/", "http://a/@b/"),
            ("http://u:p@a\\@b/", "http://a/@b/ u:p"),
            ("http://u@x:p@a@b/", "http://b/ u@x:p@a"),
            ("http:\\\\u:p@a\\x", "http://a/x u:p"),
            ("http:u:p@a/?x=://y@b", "http://a/?x=://y@b u:p"),
            ("http:/\t/\\/u\t:p\r@a\t.b/", "http://a.b/ u:p"),
            ("\u{1} HTTP://U:P@A.B:80/ ", "http://a.b/ U:P"),
            ("http://a#@b/", "http://a/"),
            ("http://a?@b/", "http://a/?@b/"),
            ("http://a%5C%40@%62/", "http://b/ a\\@:"),
            ("http://a%40b/", "invalid"),
            ("http://:@a/", "http://a/"),
            ("http://0x7f.1./", "http://127.0.0.1/"),
            ("http://2130706433/", "http://127.0.0.1/"),
            ("http://017.0.0.1/", "http://15.0.0.1/"),
            ("http://1.2.3.256/", "invalid"),
            ("http://[::FFFF:1.2.3.4]/", "http://[::ffff:102:304]/"),
            ("http://Ä。b./x/%2e%2E/y", "http://xn--4ca.b./y"),
            ("http://a/x\u{a0}", "http://a/x%C2%A0"),
            ("\u{a0}http://a/", "invalid"),
            ("http://u:%FF@a/", "http://a/ u:ÿ"),
            ("http://u@/b", "invalid"),
        ] {
            let read = filled(&format!(":url: {url}\n\n")).map(|request| {
                let basic = request.headers().get(AUTHORIZATION).map_or(&[][..], |value| &value.as_bytes()[6..]);
                let user: String = BASE64_STANDARD.decode(basic).unwrap().into_iter().map(char::from).collect();
                format!("{} {user}", request.uri())
            });
            assert_eq!(read.as_deref().unwrap_or("invalid").trim_end(), expected, "{url:?}");
        }
    }

    #[test]
    fn secret_needs_tls_unless_the_operator_says_otherwise() {
        for rest in [
            "u:{secret:sms}@sms.example\n\n",
            "sms.example:443/{secret:sms}\n\n",
            "sms.example?k={secret:sms}\n\n",
            "sms.example\nx-key: {secret:sms}\n\n",
            "sms.example\n:secrets: body\n\n{secret:sms}",
        ] {
            let request = format!(":url: HTTP://{rest}");
            let error = filled(&request).unwrap_err();
            assert!(error.is_final && error.why.contains("`secrets_over_http = true`"), "{error}");
            let sent = filled_with("secrets_over_http = true", &request).unwrap();
            let expected: &[&str] = if rest.starts_with("u:") { &["a+b/c", "dTphK2IvYw=="] } else { &["a+b/c"] };
            assert_eq!(sent.extensions().get::<FilledSecrets>().unwrap().0, expected);
        }
    }

    #[test]
    fn encoded_placeholder_in_a_password_is_an_error() {
        let basic = format!("sms.example\nauthorization: Basic {}", BASE64_STANDARD.encode("u:{secret:sms}"));
        for rest in ["u:%7Bsecret:sms%7D@sms.example", "{%73ecret:sms}@sms.example", "{sec\tret:sms}@a", &basic] {
            let error = filled(&format!(":url: https://{rest}\n\n")).unwrap_err();
            assert!(error.why.contains("https://USER:{secret:NAME}@HOST/"), "{rest}: {error}");
        }
    }

    #[test]
    fn authorization_is_sent_once() {
        let request = filled(":url: https://u:p@sms.example\nauthorization: a\nAuthorization: b\n\n").unwrap();
        assert_eq!(request.headers().get_all(AUTHORIZATION).iter().collect::<Vec<_>>(), ["b"]);
    }

    #[test]
    fn header_keeps_its_text_beyond_ascii() {
        let request = filled(":method: GET\n:url: https://api.example/\nx-name: M\u{fc}ller\n\n").unwrap();
        assert_eq!(request.headers()["x-name"].as_bytes(), "M\u{fc}ller".as_bytes());
    }

    #[test]
    fn own_key_of_a_module_is_kept() {
        let request = filled(":method: PUT\n:url: https://sms.example\nIdempotency-Key: mine\n\n").unwrap();
        assert_eq!(request.headers().get_all("idempotency-key").iter().collect::<Vec<_>>(), ["mine"]);
        assert!(!filled(":url: https://sms.example\n\n").unwrap().headers().contains_key("idempotency-key"));
    }

    #[test]
    fn unknown_secret_is_an_error() {
        let error = filled(":url: https://sms.example\nx-key: {secret:mail}\n\n").unwrap_err().to_string();
        assert_eq!(error, "the configuration has no secret \"mail\" for sms.example");
    }

    #[test]
    fn escaped_placeholder_is_sent_as_text() {
        let request = filled(":url: https://sms.example\ntitle: {secret:}sms} {secret:}} {secret:sms}\n\n").unwrap();
        assert_eq!(request.headers()["title"], "{secret:sms} {secret:} a+b/c");
    }

    #[test]
    fn secrets_go_only_to_the_places_that_the_operator_lists() {
        let request = ":url: https://u:{secret:sms}@sms.example/{secret:sms}?key={secret:sms}&q=?key={secret:sms}\n\
                       :secrets: body\nx-key: {secret:sms}\ntitle: {secret:sms}\n\n{secret:sms}";
        let places = ["authorization", ":path", "?key", "?q", "X-Key", "title", ":body"];
        for allowed in places {
            let sent = filled_with(&format!("secret_places = [{allowed:?}]"), request).unwrap();
            let header = |name| sent.headers()[name].to_str().unwrap();
            let user = String::from_utf8(BASE64_STANDARD.decode(&header("authorization")[6..]).unwrap()).unwrap();
            let (key, q) = sent.uri().query().unwrap().split_once('&').unwrap();
            let body = std::str::from_utf8(sent.body()).unwrap();
            let texts = [&*user, sent.uri().path(), key, q, header("x-key"), header("title"), body];
            for (place, text) in places.into_iter().zip(texts) {
                let text = percent_decode_str(text).decode_utf8_lossy();
                assert_eq!(text.ends_with("{secret:sms}"), place != allowed, "{allowed} is listed; {place} is {text}");
            }
        }
        let unknown = filled_with("secret_places = []", ":url: https://sms.example\ntitle: {secret:mail}\n\n");
        assert_eq!(unknown.unwrap().headers()["title"], "{secret:mail}");
    }
}
