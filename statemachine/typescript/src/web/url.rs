//! The URL record of the URL Standard, with its parser and its setters.
//!
//! The standard's parser is a state machine over characters. This parser splits the input at delimiters instead: first
//! the fragment and the query, then the scheme and the authority. Only hosts are parsed by the crate `url`, whose URL
//! parser differs from browsers for `file:`, for extra slashes, and for paths without a host.

use url::Host;

// The percent-encode set of each URL component, as a bitmap indexed by ASCII code. Lists only printable characters.
const FRAGMENT: u128 = bits(b" \"<>`");
const QUERY: u128 = bits(b" \"#<>");
const SPECIAL_QUERY: u128 = QUERY | bits(b"'");
const PATH: u128 = QUERY | bits(b"?^`{}");
const USER: u128 = PATH | bits(b"/:;=@[\\]|");

/// The parts of a URL, encoded and without their delimiters.
#[derive(Clone, Default)]
pub(super) struct Url {
    scheme: String,
    username: String,
    password: String,
    host: Option<String>,
    port: Option<u16>,
    /// Each segment follows a slash, unless the path is opaque, as in `mailto:ann@a.example`.
    path: String,
    query: Option<String>,
    fragment: Option<String>,
}

impl Url {
    /// Returns None if `text` is invalid.
    pub(super) fn parse(text: &str, base: Option<&Self>) -> Option<Self> {
        let text = remove_breaks(text.trim_matches(|c| c <= ' '));
        let (rest, fragment) = cut(&text, '#');
        let (rest, query) = cut(rest, '?');
        let mut url = match rest.split_once(':').filter(|(scheme, _)| is_scheme(scheme)) {
            Some((scheme, rest)) => {
                let scheme = scheme.to_ascii_lowercase();
                let base = base.filter(|base| base.scheme == scheme && is_special(&scheme));
                Self::parse_location(scheme, rest, base)?
            }
            None if base?.has_opaque_path() && !text.starts_with('#') => return None,
            None => Self::parse_location(base?.scheme.clone(), rest, base)?,
        };
        url.query = query.map(|query| url.encode_query(query)).or(url.query);
        url.fragment = fragment.map(|fragment| encode(fragment, FRAGMENT));
        Some(url)
    }

    /// Parses the text between the scheme and the query.
    fn parse_location(scheme: String, text: &str, base: Option<&Self>) -> Option<Self> {
        let mut url = Self { host: (scheme == "file").then(String::new), scheme, ..Self::default() };
        let is_slash = url.slashes();
        let mut after_slashes = text.strip_prefix(is_slash).and_then(|rest| rest.strip_prefix(is_slash));
        if default_port(&url.scheme).is_some() && (after_slashes.is_some() || base.is_none()) {
            after_slashes = Some(text.trim_start_matches(is_slash));
        }
        match (after_slashes, base) {
            (Some(rest), _) if url.starts_with_drive(rest) => url.set_path(rest),
            (Some(rest), _) => {
                let (authority, path) = rest.split_at(rest.find(is_slash).unwrap_or(rest.len()));
                url.set_authority(authority)?;
                url.set_path(path);
            }
            (None, Some(base)) if text.is_empty() => url = base.clone(),
            (None, Some(base)) => url = base.join_path(text),
            (None, None) if url.is_file() || text.starts_with('/') => url.set_path(text),
            // Encode a trailing space, which would otherwise be trimmed once the query and the fragment are removed.
            (None, None) => {
                url.path = text.strip_suffix(' ').map_or_else(|| encode(text, 0), |rest| encode(rest, 0) + "%20")
            }
        }
        Some(url)
    }

    /// Returns the names and values of the properties of JavaScript's `URL`.
    pub(super) fn properties(self) -> [(&'static str, String); 11] {
        let marked =
            |mark: &str, part: &Option<String>| part.as_ref().map_or(String::new(), |part| [mark, part].concat());
        let (search, hash, host) = (marked("?", &self.query), marked("#", &self.fragment), self.host_and_port());
        let authority: &[&str] = match self.host {
            // Without the dot, the first segment would be read as a host.
            None if self.path.starts_with("//") => &["/."],
            None => &[],
            _ if !self.password.is_empty() => &["//", &self.username, ":", &self.password, "@", &host],
            _ if !self.username.is_empty() => &["//", &self.username, "@", &host],
            _ => &["//", &host],
        };
        let unless_bare = |part: String| if part.len() > 1 { part } else { String::new() };
        [
            ("href", [&self.scheme, ":", &authority.concat(), &self.path, &search, &hash].concat()),
            ("origin", self.origin().unwrap_or_else(|| "null".to_owned())),
            ("protocol", self.scheme + ":"),
            ("username", self.username),
            ("password", self.password),
            ("host", host),
            ("hostname", self.host.unwrap_or_default()),
            ("port", self.port.map_or(String::new(), |port| port.to_string())),
            ("pathname", self.path),
            ("search", unless_bare(search)),
            ("hash", unless_bare(hash)),
        ]
    }

    /// Implements the setter of a `URL` property other than `href`. Invalid parts of `value` are ignored.
    pub(super) fn set(&mut self, property: &str, value: &str) {
        let text = remove_breaks(value);
        let unmarked = |mark| (!value.is_empty()).then(|| remove_breaks(value.strip_prefix(mark).unwrap_or(value)));
        let has_server = self.has_host() && !self.is_file();
        match property {
            "protocol" => self.change_scheme(cut(&text, ':').0.to_ascii_lowercase()),
            "username" if has_server => self.username = encode(value, USER),
            "password" if has_server => self.password = encode(value, USER),
            "host" | "hostname" if !self.has_opaque_path() => self.change_host(&text, property == "host"),
            "port" if value.is_empty() => self.port = None,
            "port" if has_server => self.change_port(&text),
            "pathname" if !self.has_opaque_path() => self.set_path(&text),
            "search" => self.query = unmarked('?').map(|query| self.encode_query(&query)),
            "hash" => self.fragment = unmarked('#').map(|fragment| encode(&fragment, FRAGMENT)),
            _ => {}
        }
    }

    fn change_scheme(&mut self, scheme: String) {
        let fits = if scheme == "file" { !self.has_user_or_port() } else { !self.is_file() || self.has_host() };
        if fits && is_scheme(&scheme) && is_special(&scheme) == is_special(&self.scheme) {
            self.scheme = scheme;
            self.set_port(self.port);
        }
    }

    fn change_host(&mut self, text: &str, may_have_port: bool) {
        let is_slash = self.slashes();
        let end = text.find(|c| is_slash(c) || c == '?' || c == '#').unwrap_or(text.len());
        let Some((host, port)) = self.parse_host(&text[..end]) else { return };
        if (may_have_port || port.is_none()) && !(host.is_empty() && self.has_user_or_port()) {
            self.host = Some(host);
            self.change_port(port.unwrap_or_default());
        }
    }

    fn change_port(&mut self, text: &str) {
        self.set_port(leading_digits(text).parse().ok().or(self.port));
    }

    fn set_port(&mut self, port: Option<u16>) {
        self.port = port.filter(|_| port != default_port(&self.scheme));
    }

    fn set_authority(&mut self, text: &str) -> Option<()> {
        let (user, server) = match text.rsplit_once('@') {
            Some((_, server)) if server.is_empty() || self.is_file() => return None,
            parts => parts.unwrap_or(("", text)),
        };
        let ((name, password), (host, port)) = (cut(user, ':'), self.parse_host(server)?);
        self.username = encode(name, USER);
        self.password = encode(password.unwrap_or_default(), USER);
        self.host = Some(host);
        if let Some(port) = port.filter(|port| !port.is_empty()) {
            self.set_port(Some(port.parse().ok().filter(|_| leading_digits(port) == port)?));
        }
        Some(())
    }

    /// Returns the host of `HOST` or `HOST:PORT`, and the unchecked port.
    fn parse_host<'a>(&self, text: &'a str) -> Option<(String, Option<&'a str>)> {
        let ipv6_length = if text.starts_with('[') { text.find(']')? } else { 0 };
        let (end, port) = cut(&text[ipv6_length..], ':');
        let name = &text[..ipv6_length + end.len()];
        let host = match name {
            _ if port.is_some() && (name.is_empty() || self.is_file()) => return None,
            "" if self.is_file() => String::new(),
            _ if is_special(&self.scheme) => Host::parse(name).ok()?.to_string(),
            _ => Host::parse_opaque(name).ok()?.to_string(),
        };
        Some((if self.is_file() && host == "localhost" { String::new() } else { host }, port))
    }

    fn set_path(&mut self, text: &str) {
        self.path.clear();
        if !text.is_empty() || is_special(&self.scheme) || self.host.is_none() {
            self.push_segments(text.strip_prefix(self.slashes()).unwrap_or(text));
        }
    }

    fn join_path(&self, text: &str) -> Self {
        let mut url = Self { query: None, ..self.clone() };
        let from_root = text.strip_prefix(self.slashes());
        let segments = from_root.unwrap_or(text);
        match from_root {
            _ if self.starts_with_drive(segments) => url.path.clear(),
            Some(_) => url.path.truncate(self.drive_length()),
            None => url.pop_segment(),
        }
        url.push_segments(segments);
        url
    }

    fn push_segments(&mut self, text: &str) {
        let mut ends_in_dots = false;
        for segment in text.split(self.slashes()) {
            let is_any = |spellings: &[&str]| spellings.iter().any(|dots| segment.eq_ignore_ascii_case(dots));
            let is_parent = is_any(&["..", ".%2e", "%2e.", "%2e%2e"]);
            ends_in_dots = is_parent || is_any(&[".", "%2e"]);
            if is_parent {
                self.pop_segment();
            } else if self.path.is_empty() && self.starts_with_drive(segment) {
                self.path.extend(["/", &segment[..1], ":"]);
            } else if !ends_in_dots {
                self.path.extend(["/", &encode(segment, PATH)]);
            }
        }
        if ends_in_dots {
            self.path.push('/');
        }
    }

    fn pop_segment(&mut self) {
        self.path.truncate(self.path.rfind('/').unwrap_or(0).max(self.drive_length()));
    }

    /// Returns the length of a leading Windows drive such as `/C:`, which `..` can't remove, or 0 if the path has none.
    fn drive_length(&self) -> usize {
        if self.path.get(1..).is_some_and(|path| self.starts_with_drive(path)) { "/C:".len() } else { 0 }
    }

    fn starts_with_drive(&self, text: &str) -> bool {
        let ([letter, b':' | b'|'] | [letter, b':' | b'|', b'/' | b'\\', ..]) = text.as_bytes() else { return false };
        letter.is_ascii_alphabetic() && self.is_file()
    }

    fn origin(&self) -> Option<String> {
        if self.scheme == "blob" {
            return Self::parse(&self.path, None).filter(|inner| matches!(&*inner.scheme, "http" | "https"))?.origin();
        }
        default_port(&self.scheme).map(|_| [&self.scheme, "://", &self.host_and_port()].concat())
    }

    fn host_and_port(&self) -> String {
        let host = self.host.as_deref().unwrap_or_default();
        self.port.map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
    }

    fn encode_query(&self, text: &str) -> String {
        encode(text, if is_special(&self.scheme) { SPECIAL_QUERY } else { QUERY })
    }

    /// Returns a predicate for path separators: `/`, and also `\` in special schemes.
    fn slashes(&self) -> impl Fn(char) -> bool + Copy + use<> {
        let is_special = is_special(&self.scheme);
        move |c| c == '/' || (c == '\\' && is_special)
    }

    fn is_file(&self) -> bool {
        self.scheme == "file"
    }

    fn has_host(&self) -> bool {
        self.host.as_ref().is_some_and(|host| !host.is_empty())
    }

    fn has_opaque_path(&self) -> bool {
        self.host.is_none() && !self.path.starts_with('/')
    }

    fn has_user_or_port(&self) -> bool {
        !self.username.is_empty() || !self.password.is_empty() || self.port.is_some()
    }
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
}

fn is_special(scheme: &str) -> bool {
    scheme == "file" || default_port(scheme).is_some()
}

fn default_port(scheme: &str) -> Option<u16> {
    match scheme {
        "http" | "ws" => Some(80),
        "https" | "wss" => Some(443),
        "ftp" => Some(21),
        _ => None,
    }
}

/// Returns the text before the first `delimiter`, and the text after it if there is one.
fn cut(text: &str, delimiter: char) -> (&str, Option<&str>) {
    text.split_once(delimiter).map_or((text, None), |(before, after)| (before, Some(after)))
}

fn leading_digits(text: &str) -> &str {
    &text[..text.bytes().take_while(u8::is_ascii_digit).count()]
}

fn remove_breaks(text: &str) -> String {
    text.replace(['\t', '\n', '\r'], "")
}

/// Percent-encodes the characters in `set`, and all that aren't printable ASCII.
fn encode(text: &str, set: u128) -> String {
    let hex = |digit: u8| char::from(b"0123456789ABCDEF"[usize::from(digit)]);
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b' '..=b'~' if byte.is_ascii_alphanumeric() || set & (1 << byte) == 0 => encoded.push(byte.into()),
            _ => encoded.extend(['%', hex(byte >> 4), hex(byte & 15)]),
        }
    }
    encoded
}

const fn bits(characters: &[u8]) -> u128 {
    if let [first, rest @ ..] = characters { (1 << *first) | bits(rest) } else { 0 }
}
