//! Extracts the method name from a request, so that the node can estimate costs and report load per method.

use std::sync::Arc;

use replicator_node::{MethodLabels, Node};

use crate::http::Application;

/// Gives the node a classifier for the methods of each newly active module.
pub(super) async fn label_methods(node: Arc<Node>, application: Application) {
    let mut known = None;
    while let Some(module) = node.requests.next_module(known).await {
        known = Some(module);
        // If the module doesn't describe its interface, all requests count as one method.
        let described = application.description(&node, module).await.ok();
        let interface = described.as_ref().and_then(|described| described.interface.as_ref());
        let names = interface.iter().flat_map(|interface| &interface.methods).map(|method| method.name.clone());
        let routes = interface.and_then(|interface| interface.routes.as_ref()).map(|_| "$routes".to_owned());
        node.requests.label_methods(labels_of(names.chain(routes).collect()));
    }
}

fn labels_of(mut names: Vec<String>) -> MethodLabels {
    names.sort();
    names.dedup();
    let sorted = names.clone();
    MethodLabels { names, find: Box::new(move |request| find_method(&sorted, request)) }
}

/// Returns the index of `request`'s method in the sorted `names`. A request is JSON or MessagePack: the method's name,
/// or an object with that name as a key (docs/reference/guest-abi.md). Only string-valued fields, such as `$once`, may
/// precede that key, so the arguments are never parsed.
fn find_method(names: &[String], request: &[u8]) -> Option<usize> {
    if names.is_empty() {
        return None;
    }
    let (is_packed, mut rest) = match request.split_first()? {
        (0x80..=0x8f, members) => (true, members), // A short map of MessagePack.
        (first, _) => (!first.is_ascii(), after(b'{', request).unwrap_or(request)),
    };
    loop {
        let (key, after_key) = if is_packed { split_packed_string(rest) } else { split_string(rest) }?;
        if let Ok(index) = names.binary_search_by(|name| name.as_bytes().cmp(key)) {
            return Some(index);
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
}
