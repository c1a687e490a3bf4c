//! Encodes an outgoing request so that the node substitutes only the `{secret:NAME}` placeholders that the service's
//! author wrote.
//!
//! Other placeholders may be user input, and are escaped. If such a placeholder looks like the author's credential, the
//! request fails instead. The failure arrives as an error response, not a panic, so that one user's input can't abort a
//! call that sends requests for many users.

use super::{Body, Message, Request};
use crate::placeholders::{
    ESCAPED, ESCAPED_IN_URL, Field, PLACEHOLDER, advice, check_count, count, encode_fields, looks_like_credential,
    trust_announced,
};

impl Request {
    /// Returns the message for the node, and a warning to log if a placeholder is untrusted or the request is rejected.
    pub(super) fn escape(mut self) -> (Message, Option<String>) {
        match self.trust_announced().and_then(|()| self.check_credentials()) {
            Ok(()) => {
                let doubtful = self.fields().find(|field| !field.is_trusted && field.value.contains(PLACEHOLDER));
                let warning = doubtful.map(|Field { name, .. }| {
                    let why = "is sent as text, because a user may have written it";
                    format!("a placeholder in {name:?} {why}. {}", advice(name))
                });
                (self.into_message(), warning)
            }
            Err(why) => {
                let warning = format!("a request isn't sent: {why}");
                (Message { lines: vec![(":error".to_owned(), why)], body: Vec::new() }, Some(warning))
            }
        }
    }

    fn fields(&mut self) -> impl Iterator<Item = &mut Field> {
        let in_body: &mut [Field] = match &mut self.body {
            Body::Bytes(_) => &mut [],
            Body::Form(fields) => fields,
            Body::Json(json) => &mut json.fields,
        };
        self.lines.iter_mut().chain(&mut self.query).chain(in_body)
    }

    /// Returns how many placeholders the author has declared for `place` with `secrets_in`.
    fn announced(&self, place: &str) -> usize {
        self.secret_places.iter().filter(|name| name.eq_ignore_ascii_case(place)).count()
    }

    fn trust_announced(&mut self) -> Result<(), String> {
        for place in self.secret_places.clone().iter().filter(|place| *place != ":body") {
            // Match pseudo-headers only in `lines`: a user who controls field names could name a field `:url`.
            let candidates = if place.starts_with(':') { self.lines.len() } else { usize::MAX };
            let announced = self.announced(place);
            let fields = self.fields().take(candidates).filter(|field| field.name.eq_ignore_ascii_case(place));
            trust_announced(place, announced, fields.collect())?;
        }
        match (self.announced(":body"), &mut self.body) {
            (0, _) | (_, Body::Form(_)) => Ok(()),
            (announced, Body::Bytes(bytes)) => check_count(":body", announced, count(&String::from_utf8_lossy(bytes))),
            (announced, Body::Json(json)) => trust_announced(":body", announced, json.fields.iter_mut().collect()),
        }
    }

    fn check_credentials(&mut self) -> Result<(), String> {
        let has_none = self.announced(":body") == 0 && !self.fields().any(|field| has_secret(field));
        let has_one = has_none && self.lines.iter().map(|line| count(&line.value)).sum::<usize>() == 1;
        match self.lines.iter().find(|line| !line.is_trusted && looks_like_credential(line, has_one)) {
            Some(Field { name, .. }) => Err(format!(
                "{name:?} was computed at run time, so a user may have written its placeholder for a secret. {}",
                advice(name)
            )),
            None => Ok(()),
        }
    }

    fn into_message(self) -> Message {
        let fills_bytes = self.announced(":body") > 0;
        let Self { mut lines, query, body, content_type, .. } = self;
        let is_trusted = |field: &Field| field.is_trusted;
        // `+` means a space only in form encoding, whereas `%20` does everywhere.
        let query = encode_fields(&query, is_trusted).replace('+', "%20");
        let (fills_body, body) = match body {
            Body::Bytes(bytes) => (fills_bytes, bytes),
            Body::Form(fields) => {
                let form = encode_fields(&fields, is_trusted);
                (form.contains(PLACEHOLDER), form.into())
            }
            Body::Json(json) => match json.escaped(is_trusted) {
                Some(escaped) => (true, escaped.into()),
                None => (false, json.plain().into()),
            },
        };
        let has_type = lines.iter().any(|line| line.name.eq_ignore_ascii_case("content-type"));
        lines.extend(content_type.filter(|_| !has_type).map(|kind| Field::new("content-type", kind)));
        lines.extend(fills_body.then(|| Field::new(":secrets", "body")));
        for line in &mut lines {
            let is_url = line.name == ":url";
            if !line.is_trusted {
                line.value = line.value.replace(PLACEHOLDER, if is_url { ESCAPED_IN_URL } else { ESCAPED });
            }
            if is_url && !query.is_empty() {
                let url = line.value.split('#').next().unwrap_or_default();
                let is_open = |own: &str| own.is_empty() || own.ends_with('&');
                let separator = url.split_once('?').map_or("?", |(_, own)| if is_open(own) { "" } else { "&" });
                line.value = format!("{url}{separator}{query}");
            }
        }
        Message { lines: lines.into_iter().map(|line| (line.name, line.value)).collect(), body }
    }
}

fn has_secret(field: &Field) -> bool {
    field.is_trusted && count(&field.value) > 0
}

/// Drops or encodes the control characters of a URL as the URL Standard does, so that the URL fits into one line.
pub(super) fn without_controls(url: &str) -> String {
    let mut line = String::with_capacity(url.len());
    for c in url.trim_matches(|c| c <= ' ').chars().filter(|c| !matches!(c, '\t' | '\n' | '\r')) {
        if c.is_control() {
            line.extend(c.encode_utf8(&mut [0; 4]).bytes().map(|byte| format!("%{byte:02X}")));
        } else {
            line.push(c);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{super::tests::literal, *};

    const URL: &str = "https://a.example/";
    /// In these tests, only what `literal` returns is a literal.
    const USERS: &str = "{secret:user}";
    const OWN: &str = "{secret:own}";

    fn sent(request: Request) -> String {
        String::from_utf8(request.escape().0.encode()).unwrap()
    }

    /// Returns requests with a computed `text` in each place, and the names of these places.
    fn in_each_place(text: &str) -> Vec<(&'static str, Request)> {
        let post = || Request::post(URL);
        vec![
            (":url", Request::get(&format!("https://u:{text}@a.example/"))),
            (":url", Request::get(&format!("{URL}{text}"))),
            (":url", Request::get(&format!("{URL}?token={text}"))),
            (":url", Request::get(&format!("{URL}?q={}", text.replace("sec", "s\te\nc")))),
            ("authorization", post().header("Authorization", text)),
            ("title", post().header("title", text)),
            ("key", post().query(&[("key", text)])),
            ("key", post().form(&[("key", text)])),
            ("key", post().json(&json!({ "list": [{ "key": text }] }))),
            (":body", post().json(&[text])),
            (":body", post().body(text)),
        ]
    }

    /// Whether the node would fill in `placeholder`.
    fn counts(placeholder: &str, request: Request) -> bool {
        let sent = sent(request);
        let (head, body) = sent.split_once("\n\n").unwrap();
        head.contains(placeholder) || head.contains(":secrets: body") && body.contains(placeholder)
    }

    #[test]
    fn computed_placeholder_counts_only_where_it_is_announced() {
        for (place, request) in in_each_place(USERS) {
            assert!(!counts(USERS, request.clone()), "{request:?}");
            assert!(!counts(USERS, request.clone().header("x-key", literal(OWN)).secrets_in("x-key")), "{request:?}");
            assert!(counts(USERS, request.clone().secrets_in(place)), "{request:?}");
        }
    }

    #[test]
    fn placeholder_beyond_the_announced_ones_fails_the_request() {
        for (place, request) in in_each_place(&format!("{OWN}{USERS}")) {
            let request = request.secrets_in(place);
            let refused = sent(request.clone());
            assert!(refused.starts_with(":error: ") && refused.contains("instead of 1"), "{refused}");
            assert!(counts(OWN, request.secrets_in(place)), "{place}");
        }
    }

    #[test]
    fn literal_uses_up_the_announcement() {
        let (post, fields) = (|| Request::post(URL), [("key", USERS), ("key", literal(OWN)), (":url", USERS)]);
        for request in [post().form(&fields), post().query(&fields), post().json(&fields)] {
            let request = request.secrets_in("key").secrets_in(":url").secrets_in_body();
            assert!(counts(OWN, request.clone()) && !counts(USERS, request.clone()), "{request:?}");
        }
    }

    #[test]
    fn computed_credential_fails_with_advice_and_other_text_is_sent() {
        let header = |name| Request::get(URL).header(name, OWN).escape();
        for name in ["Authorization", "x-api-key", "apikey", "PRIVATE-TOKEN", "x-client-id", "x_client_secret"] {
            assert!(header(name).0.get(":error").unwrap().contains(&format!(".secrets_in({name:?})")));
        }
        for name in ["title", "x-author", "x-keywords", "x-request-id", "Idempotency-Key"] {
            let (message, warning) = header(name);
            assert_eq!(message.get(name), Some("{secret:}own}"));
            assert!(warning.unwrap().contains(name));
        }
        for (_, request) in in_each_place(OWN).into_iter().take(3) {
            assert!(sent(request).contains(".secrets_in(\":url\")"));
        }
        let search = Request::get(&format!("{URL}{USERS}?q={USERS}")).header("x-key", literal(OWN));
        assert!(sent(search).contains("/%7Bsecret:user}?q=%7Bsecret:user}\nx-key: {secret:own}\n"));
    }

    #[test]
    fn control_characters_of_a_url_add_no_line() {
        let request = Request::get("\0 https://a.exa\tmple/\u{1}\u{85}\r\n:secrets: body \n");
        assert_eq!(sent(request), ":method: GET\n:url: https://a.example/%01%C2%85:secrets: body\n\n");
    }
}
