//! Distinguishes the author's `{secret:NAME}` placeholders from user input that imitates them, and escapes the
//! imitations.
//!
//! A request consists of plain strings. A placeholder is trusted if its string is a literal, or if the author has
//! declared it for its header or field, and that place has no more placeholders than declared. User input can only add
//! placeholders, so an injection exceeds the count.

mod fields;

use std::cell::RefCell;

pub(crate) use self::fields::{Field, Json, encode_fields};

/// The beginning of a placeholder such as `{secret:mail}`.
pub(crate) const PLACEHOLDER: &str = "{secret:";
/// Escape sequence for a literal `{secret:` in a header.
pub(crate) const ESCAPED: &str = "{secret:}";
/// Escape sequence for a literal `{secret:` in a URL.
pub(crate) const ESCAPED_IN_URL: &str = "%7Bsecret:";
/// Name suffixes of headers and parameters that carry credentials.
const CREDENTIALS: [&str; 9] =
    ["authorization", "auth", "key", "token", "secret", "password", "appid", "clientid", "username"];

thread_local! {
    /// The string literals of an interpreted script. They are on the heap, so `is_static` can't recognise them.
    static SCRIPT_LITERALS: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) };
}

pub(crate) fn add_literal(text: &'static str) {
    SCRIPT_LITERALS.with_borrow_mut(|literals| literals.push(text));
}

/// Whether `text` points into a string literal, and so can't be user input.
fn is_literal(text: &str) -> bool {
    let contains = |literal: &&str| literal.as_bytes().as_ptr_range().contains(&text.as_ptr());
    is_static(text) || SCRIPT_LITERALS.with_borrow(|literals| literals.iter().any(contains))
}

/// Whether `text` is in the module's static data. The state and the requests are on the heap or the stack.
#[cfg(target_arch = "wasm32")]
fn is_static(text: &str) -> bool {
    // The linker puts these symbols at the beginning and the end of the module's static data.
    unsafe extern "C" {
        static __global_base: u8;
        static __data_end: u8;
    }
    (&raw const __global_base..&raw const __data_end).contains(&text.as_ptr())
}

/// Native builds trust every string, because a service's tests send no real requests. This crate's unit tests trust
/// none.
#[cfg(not(target_arch = "wasm32"))]
fn is_static(_: &str) -> bool {
    !cfg!(test)
}

pub(crate) fn count(text: &str) -> usize {
    text.matches(PLACEHOLDER).count() - text.matches(ESCAPED).count()
}

/// Marks the `fields` of one `place` as trusted, if they contain at most the `announced` number of placeholders.
///
/// # Errors
/// If they contain more, and the author's placeholders can't be told from injected placeholders.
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

/// Returns advice for error messages on how to use a secret in `place`.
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
    // An idempotency key isn't a credential: servers echo it in their responses.
    CREDENTIALS.iter().any(|ending| name.ends_with(ending)) && !name.ends_with("idempotencykey")
}

/// Whether a header or URL has a placeholder where servers expect credentials. Sending it unsubstituted would cause a
/// puzzling 401. A URL's path counts only if `is_only_placeholder`, as in a webhook URL with an embedded secret.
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
