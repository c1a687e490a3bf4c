//! Extracts the method name from a request, so that the node can estimate costs, report load per method, and label
//! the module's log lines.

use std::sync::Arc;

use replicator_node::{MethodLabels, Node};
use statemachine_wire::http::{self as wire, CALL_FIELD, RUN_PREFIX};

use crate::http::Application;

/// Maximum length of a name that [`name_method`] returns.
const NAME_BYTES_MAX: usize = 100;

/// Gives the node a classifier for the methods of each newly active module.
pub(super) async fn label_methods(node: Arc<Node>, application: Application) {
    let mut known = None;
    while let Some(module) = node.requests.next_module(known).await {
        known = Some(module);
        // If the module doesn't describe its interface, all requests count as one method.
        let described = application.description(&node, module).await.ok();
        let interface = described.as_ref().and_then(|described| described.interface.as_ref());
        let names = interface.iter().flat_map(|interface| &interface.methods).map(|method| method.name.clone());
        let of_routes = interface.and_then(|interface| interface.http.as_ref()).map(|routes| routes.methods.clone());
        let has_http = interface.is_some_and(|interface| interface.http.is_some() || interface.routes.is_some());
        let names = names.chain(of_routes.unwrap_or_default()).chain(has_http.then(|| wire::METHOD.to_owned()));
        node.requests.label_methods(labels_of(names.collect()));
    }
}

fn labels_of(mut names: Vec<String>) -> MethodLabels {
    names.sort();
    names.dedup();
    let sorted = names.clone();
    MethodLabels { names, find: Box::new(move |request| find_method(&sorted, request)) }
}

/// Returns the index of `request`'s method in the sorted `names`.
fn find_method(names: &[String], request: &[u8]) -> Option<usize> {
    if names.is_empty() {
        return None;
    }
    find_key(request, |key| names.binary_search_by(|name| name.as_bytes().cmp(key)).ok())
}

/// Returns the name of the method that `request` calls. It doesn't consult the module's interface, which a node reads
/// only after the swap, so that all replicas agree on the name.
pub(super) fn name_method(request: &[u8]) -> Option<String> {
    let webhook = wire::decode_request(request).and_then(|(head, _)| head.webhook);
    // The timer of a workflow's step is called `$run:WORKFLOW`.
    let to_name = |key: &[u8]| String::from_utf8_lossy(key.strip_prefix(b"$run:").unwrap_or(key)).into();
    let name = webhook
        .or_else(|| find_key(request, |key| (key != b"$once" && key != CALL_FIELD.as_bytes()).then(|| to_name(key))));
    let is_name_char = |c: char| c.is_alphanumeric() || matches!(c, '_' | '$');
    name.filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_name_char))
}

/// Returns the first result of `find` for the keys of `request`. A request is JSON or MessagePack: the method's name,
/// or an object with that name as a key (docs/reference/guest-abi.md). Only string-valued fields, such as `$once`, may
/// precede that key, so the arguments are never parsed. A run of a route's handler counts as the method `$routes`.
fn find_key<T>(request: &[u8], find: impl Fn(&[u8]) -> Option<T>) -> Option<T> {
    if request.starts_with(RUN_PREFIX) {
        return find(wire::METHOD.as_bytes());
    }
    let (is_packed, mut rest) = match request.split_first()? {
        (0x80..=0x8f, members) => (true, members), // A short map of MessagePack.
        (first, _) => (!first.is_ascii(), after(b'{', request).unwrap_or(request)),
    };
    loop {
        let (key, after_key) = if is_packed { split_packed_string(rest) } else { split_string(rest) }?;
        if let Some(found) = find(key) {
            return Some(found);
        }
        rest = match is_packed {
            true => split_packed_string(after_key)?.1,
            false => after(b',', split_string(after(b':', after_key)?)?.1)?,
        };
    }
}

/// Splits a leading MessagePack string off `packed`. Returns `(content, rest)`.
fn split_packed_string(packed: &[u8]) -> Option<(&[u8], &[u8])> {
    match packed {
        [head @ 0xa0..=0xbf, rest @ ..] => rest.split_at_checked((head - 0xa0).into()),
        [0xd9, bytes, rest @ ..] => rest.split_at_checked((*bytes).into()),
        [0xda, high, low, rest @ ..] => rest.split_at_checked(u16::from_be_bytes([*high, *low]).into()),
        [0xdb, a, b, c, d, rest @ ..] => rest.split_at_checked(u32::from_be_bytes([*a, *b, *c, *d]) as usize),
        _ => None,
    }
}

/// Strips leading whitespace and the byte `sign` from `text`. `None` if `sign` isn't next.
fn after(sign: u8, text: &[u8]) -> Option<&[u8]> {
    text.trim_ascii_start().strip_prefix(&[sign])
}

/// Splits a leading JSON string off `text`. Returns `(content, rest)`, without decoding escapes.
fn split_string(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let text = after(b'"', text)?;
    let mut end = 0;
    loop {
        match text.get(end)? {
            b'"' => return Some((&text[..end], &text[end + 1..])),
            b'\\' => end += 2,
            _ => end += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_labelled_only_with_a_method_of_the_module() {
        let MethodLabels { names, find } = labels_of(vec!["free".to_owned(), "book".to_owned()]);
        for (request, expected) in [
            (&br#"{"book":{"seat":"A1"}}"#[..], Some("book")),
            (br#" { "$once" : "a\",\"book\":\\" , "free": {} }"#, Some("free")),
            (br#""free""#, Some("free")),
            (br#"{"secret":{"book":1}}"#, None),
            (br#"{"$once":"book"}"#, None),
            (br#"{"$once":"a\"#, None),
            (b"\x82\xa5$once\xd9\x04book\xa4free\x80", Some("free")),
            (b"\xa4book", Some("book")),
            (b"\x81\xa9book", None),
            (b"\xff", None),
            (b"", None),
        ] {
            assert_eq!(find(request).map(|index| names[index].as_str()), expected, "{}", request.escape_ascii());
        }
    }

    #[test]
    fn method_is_named_without_an_interface() {
        for (request, expected) in [
            (&br#"{"$once":"7","book":{"seat":"#[..], Some("book")),
            (b"\x81\xa4free\x80", Some("free")),
            (br#"{"$run:notify":{"run":"7""#, Some("notify")),
            (br#""no name""#, None),
            (b"bytes", None),
        ] {
            assert_eq!(name_method(request).as_deref(), expected, "{}", request.escape_ascii());
        }
    }
}
