//! Tells the author's placeholders for secrets from a user's text that looks like one, and escapes the latter.
//!
//! A request is made of plain strings, so the origin of a placeholder follows from where it is. docs/guide/fetch.md has
//! the rules.

mod fields;

pub(crate) use self::fields::{Field, Json, encode_fields};

/// The beginning of a placeholder such as `{secret:mail}`.
pub(crate) const PLACEHOLDER: &str = "{secret:";
/// Stands for the text `{secret:` in a header.
const ESCAPED: &str = "{secret:}";
/// Stands for the text `{secret:` in a URL.
const ESCAPED_IN_URL: &str = "%7Bsecret:";
/// Endings of the names of headers and parameters that take credentials.
const CREDENTIALS: [&str; 9] =
    ["authorization", "auth", "key", "token", "secret", "password", "appid", "clientid", "username"];

/// Whether a text is a string literal of the module, which no user can have written. The state and the requests are on
/// the heap or the stack.
#[cfg(target_arch = "wasm32")]
fn is_literal(text: &str) -> bool {
    // The linker puts these symbols at the beginning and the end of the module's static data.
    unsafe extern "C" {
        static __global_base: u8;
        static __data_end: u8;
    }
    (&raw const __global_base..&raw const __data_end).contains(&text.as_ptr())
}

/// Native tests send no requests, and see them as the service has written them.
#[cfg(not(target_arch = "wasm32"))]
fn is_literal(_: &str) -> bool {
    true
}

/// Whether the name of a header or a parameter says that its value is a credential.
fn is_for_credentials(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace(['-', '_'], "");
    // Servers repeat an idempotency key in their answers.
    CREDENTIALS.iter().any(|ending| name.ends_with(ending)) && !name.ends_with("idempotencykey")
}

/// Escapes the placeholders in a header's value that was computed at run time, unless the header is for credentials.
pub(crate) fn escape_header(name: &str, value: &str) -> String {
    if is_for_credentials(name) { value.to_owned() } else { value.replace(PLACEHOLDER, ESCAPED) }
}

/// Escapes the placeholders in a URL that was computed at run time, except in its user and password, and in parameters
/// for credentials. The path keeps its placeholder if `has_one_placeholder` says that the request has no other: then it
/// is the request's credential, as in the URL of a webhook.
pub(crate) fn escape_url(url: &str, has_one_placeholder: bool) -> String {
    let escape =
        |text: &str, is_kept| if is_kept { text.to_owned() } else { text.replace(PLACEHOLDER, ESCAPED_IN_URL) };
    let host = url.find("://").map_or(0, |at| at + 3);
    let (server, rest) = url.split_at(url[host..].find(['/', '?', '#']).map_or(url.len(), |length| host + length));
    let (path, query) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
    let parameters = query.split_inclusive('&').map(|parameter| {
        let (name, value) = parameter.split_at(parameter.find('=').unwrap_or(parameter.len()));
        escape(name, false) + &escape(value, is_for_credentials(name))
    });
    [server.to_owned(), escape(path, has_one_placeholder)].into_iter().chain(parameters).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_headers_for_credentials_keep_placeholders() {
        for name in ["Authorization", "x-api-key", "apikey", "PRIVATE-TOKEN", "x-client-id", "x_client_secret"] {
            assert_eq!(escape_header(name, "a {secret:k}"), "a {secret:k}", "{name}");
        }
        for name in ["title", "x-author", "x-keywords", "x-request-id", "Idempotency-Key"] {
            assert_eq!(escape_header(name, "a {secret:k} {secret:}"), "a {secret:}k} {secret:}}", "{name}");
        }
    }

    #[test]
    fn url_keeps_placeholders_only_in_places_for_credentials() {
        let url =
            "https://u:{secret:k}@a.example/{secret:k}?q={secret:k}&api_key={secret:k}&{secret:k}key=1&{secret:k}";
        assert_eq!(
            escape_url(url, false),
            "https://u:{secret:k}@a.example/%7Bsecret:k}?q=%7Bsecret:k}&api_key={secret:k}&%7Bsecret:k}key=1&%7Bsecret:k}"
        );
        assert_eq!(escape_url("https://a.example/bot{secret:k}/send", true), "https://a.example/bot{secret:k}/send");
        assert_eq!(escape_url("https://a.example?q=?key={secret:k}", true), "https://a.example?q=?key=%7Bsecret:k}");
    }
}
