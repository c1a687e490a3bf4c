//! Reads requests to services, whose format docs/reference/guest-abi.md defines.

use std::fmt;

use serde::{
    Deserializer as _,
    de::{IgnoredAny, MapAccess, Visitor},
};
use serde_json::{Value, json};
use statemachine_wire::http as wire;

/// Name of an optional first field of a request: the idempotency key.
const ONCE: &str = "$once";
/// A request whose first byte is at least this value is MessagePack. Otherwise it is JSON.
const MESSAGE_PACK: u8 = 0x80;
/// Services skip these bytes at the beginning of a request.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// A call of a service's method.
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceCall {
    pub method: String,
    /// The arguments: an object or an array. Null if there are none, and the whole request as text if JSON can't
    /// express them.
    pub arguments: Value,
}

impl ServiceCall {
    /// Reads a request in JSON or MessagePack. None if it isn't a call of a method. Must find the method in every
    /// request that a service accepts, so that no encoding evades a search of the log by method.
    #[must_use]
    pub fn read(request: &[u8]) -> Option<Self> {
        if let Some((head, body)) = wire::decode_request(request) {
            return Some(match &head.webhook {
                Some(method) => {
                    Self { method: method.clone(), arguments: json!({ "webhook": wire::webhook_json(&head, body) }) }
                }
                None => Self { method: wire::METHOD.to_owned(), arguments: wire::with_body(json!(head), body) },
            });
        }
        let request = request.strip_prefix(BYTE_ORDER_MARK).unwrap_or(request);
        let mut call = None;
        let is_read = match request.first()? {
            MESSAGE_PACK.. => rmp_serde::Deserializer::new(request).deserialize_any(CallReader(&mut call)).is_ok(),
            _ => {
                let mut json = serde_json::Deserializer::from_slice(request);
                json.deserialize_any(CallReader(&mut call)).and_then(|()| json.end()).is_ok()
            }
        };
        let call = call?;
        Some(if is_read { call } else { Self { arguments: String::from_utf8_lossy(request).into(), ..call } })
    }

    /// Returns the verb, the path and the query, if this is a request to a route that 0.8 has logged: `PUT /api/notes/7?draft=1`.
    #[must_use]
    pub fn route(&self) -> Option<String> {
        let text = |name: &str| self.arguments[name].as_str().filter(|_| self.method == wire::METHOD);
        let query = text("query").filter(|query| !query.is_empty()).map(|query| format!("?{query}"));
        Some(format!("{} {}{}", text("verb")?, text("path")?, query.unwrap_or_default()))
    }
}

/// Serde visitor that stores the method name before parsing the arguments, because a service may accept arguments that
/// a [`Value`] can't represent.
struct CallReader<'a>(&'a mut Option<ServiceCall>);

impl<'de> Visitor<'de> for CallReader<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a call of a method")
    }

    fn visit_str<E>(self, method: &str) -> Result<(), E> {
        *self.0 = Some(ServiceCall { method: method.to_owned(), arguments: Value::Null });
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        while let Some(method) = fields.next_key::<String>()? {
            if method == ONCE || method == wire::CALL_FIELD || self.0.is_some() {
                fields.next_value::<IgnoredAny>()?;
            } else {
                let call = self.0.insert(ServiceCall { method, arguments: Value::Null });
                call.arguments = fields.next_value()?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn method_is_read_from_each_form_of_request() {
        let call = |request: &[u8]| ServiceCall::read(request).map(|call| (call.method, call.arguments));
        let book = Some(("book".to_owned(), json!({ "seat": 3 })));
        assert_eq!(call(br#"{"book": {"seat": 3}}"#), book);
        assert_eq!(call(br#"{"$once": "k", "book": {"seat": 3}}"#), book);
        assert_eq!(call(b"\x81\xa4book\x81\xa4seat\x03"), book);
        assert_eq!(call(b"\x82\xa6$route\xdb\0\0\0\x02{}\xa4book\x81\xa4seat\x03"), book);
        assert_eq!(call(br#""free""#), Some(("free".to_owned(), Value::Null)));
        assert_eq!(call(b"\xef\xbb\xbf { \"b\\u006fok\": {\"seat\": 3}}"), book);
        for unusual in [&b"\x81\xa4book\x81\xa4seat\xc4\x01x"[..], b"\x81\xa4book\x81\x00\x03", br#"{"book": [1e999]}"#]
        {
            assert_eq!(call(unusual), Some(("book".to_owned(), String::from_utf8_lossy(unusual).into())));
        }
        for other in [&b"add apples 3"[..], b"{}", b"", b"7", b"\xff"] {
            assert_eq!(call(other), None);
        }
    }
}
