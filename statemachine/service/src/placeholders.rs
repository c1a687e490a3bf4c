//! Tells the author's placeholders for secrets from a user's text that looks like one, and escapes the latter.
//!
//! A request is made of plain strings. A placeholder is the author's if its string is a literal, or if the author has
//! announced it for its place, and the place has no more than were announced: a user's text can only add some.

mod fields;

use std::cell::RefCell;

pub(crate) use self::fields::{Field, Json, encode_fields};

/// The beginning of a placeholder such as `{secret:mail}`.
pub(crate) const PLACEHOLDER: &str = "{secret:";
/// Stands for the text `{secret:` in a header.
pub(crate) const ESCAPED: &str = "{secret:}";
/// Stands for the text `{secret:` in a URL.
pub(crate) const ESCAPED_IN_URL: &str = "%7Bsecret:";
/// Endings of the names of headers and parameters that take credentials.
const CREDENTIALS: [&str; 9] =
    ["authorization", "auth", "key", "token", "secret", "password", "appid", "clientid", "username"];

thread_local! {
    /// The literals of a script that the module interprets. They are on the heap.
    static SCRIPT_LITERALS: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) };
}

pub(crate) fn add_literal(text: &'static str) {
    SCRIPT_LITERALS.with_borrow_mut(|literals| literals.push(text));
}

/// Whether a text is a string literal or a part of one, which no user can have written.
fn is_literal(text: &str) -> bool {
    let contains = |literal: &&str| literal.as_bytes().as_ptr_range().contains(&text.as_ptr());
    is_static(text) || SCRIPT_LITERALS.with_borrow(|literals| literals.iter().any(contains))
}

/// Whether a text is in the module's static data. The state and the requests are on the heap or the stack.
#[cfg(target_arch = "wasm32")]
fn is_static(text: &str) -> bool {
    // The linker puts these symbols at the beginning and the end of the module's static data.
    unsafe extern "C" {
        static __global_base: u8;
        static __data_end: u8;
    }
    (&raw const __global_base..&raw const __data_end).contains(&text.as_ptr())
}

/// Native tests of services send no requests, and see them as the service has written them.
#[cfg(not(target_arch = "wasm32"))]
fn is_static(_: &str) -> bool {
    !cfg!(test)
}

pub(crate) fn count(text: &str) -> usize {
    text.matches(PLACEHOLDER).count() - text.matches(ESCAPED).count()
}

/// Trusts the `fields` of one place, if they have no more placeholders than the author has `announced` there.
///
/// # Errors
/// If there are more, and the author's can't be told from the others.
pub(crate) fn trust_announced(place: &str, announced: usize, fields: Vec<&mut Field>) -> Result<(), String> {
    let trusted: usize = fields.iter().filter(|field| field.is_trusted).map(|field| count(&field.value)).sum();
    if trusted < announced {
        check_count(place, announced, fields.iter().map(|field| count(&field.value)).sum())?;
        fields.into_iter().for_each(|field| field.is_trusted = true);
    }
    Ok(())
}

pub(crate) fn check_count(place: &str, announced: usize, found: usize) -> Result<(), String> {
    if found <= announced {
        return Ok(());
    }
    Err(format!(
        "{place:?} has {found} placeholders for secrets instead of {announced}, so a user may have written one. {}",
        advice(place)
    ))
}

/// Tells an author how to get a secret into `place`.
pub(crate) fn advice(place: &str) -> String {
    let call = if place == ":body" { "secrets_in_body()".to_owned() } else { format!("secrets_in({place:?})") };
    format!(
        "Write your own placeholders in string literals that are whole values, or name the place once for each: \
         .{call} in Rust, secretsIn: [{place:?}] in TypeScript"
    )
}

/// Whether the name of a header or a parameter says that its value is a credential.
fn is_for_credentials(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace(['-', '_'], "");
    // Servers repeat an idempotency key in their answers.
    CREDENTIALS.iter().any(|ending| name.ends_with(ending)) && !name.ends_with("idempotencykey")
}

/// Whether a header or the URL has a placeholder where servers expect credentials. Sent as text, it would only earn
/// its author a puzzling 401. A path counts if it has the request's only placeholder, as in the URL of a webhook.
pub(crate) fn looks_like_credential(line: &Field, is_only_placeholder: bool) -> bool {
    if line.name != ":url" {
        return is_for_credentials(&line.name) && count(&line.value) > 0;
    }
    let (address, query) = line.value.split_once('?').unwrap_or((&line.value, ""));
    let server = address.split('/').nth(2).unwrap_or_default();
    let mut parameters = query.split('&').filter_map(|parameter| parameter.split_once('='));
    count(if is_only_placeholder { address } else { server }) > 0
        || parameters.any(|(name, value)| is_for_credentials(name) && count(value) > 0)
}
