//! Parses requests of the form `{"METHOD": {"ARGUMENT": …}}`, in JSON or MessagePack.

use std::{borrow::Cow, fmt};

use serde::{
    Deserialize, Deserializer as _,
    de::{DeserializeOwned, Error, IgnoredAny, MapAccess, Visitor},
};
use serde_json::{Map, Value};

use crate::{
    Context, Later, Service,
    bytes::{Translated, method_has_bytes},
    context::{Format, json},
    http,
    message_pack::Decoder,
};

/// The service's state, and the kind of method that may be called on it.
pub(crate) enum Target<'s, S> {
    Request(&'s mut S),
    Query(&'s S),
    Timer(&'s mut S),
}

/// Parses a request, and calls its method.
///
/// # Errors
/// If the request is invalid, with the reason. If `cx.answer` isn't empty, the method has already been called.
pub(crate) fn call<S: Service>(target: Target<'_, S>, cx: &mut Context<'_>, request: &[u8]) -> Result<(), String> {
    if request.starts_with(http::wire::PREFIX) {
        return http::webhook::call(target, cx, request);
    }
    // Some editors begin a file with a byte order mark.
    let request = request.strip_prefix(b"\xef\xbb\xbf").unwrap_or(request);
    // A method without arguments may be called by its name alone.
    let with_arguments = match request.trim_ascii_start().first() {
        Some(b'"') => [&b"{"[..], request, b":{}}"].concat(),
        Some(0xa0..=0xbf | 0xd9..=0xdb) => [&[0x81][..], request, &[0x80]].concat(),
        _ => Vec::new(),
    };
    let request = if with_arguments.is_empty() { request } else { &with_arguments };
    if !matches!(request.first(), Some(0x80..)) {
        return call_json(target, cx, request);
    }
    cx.format = Format::MessagePack;
    call_packed(target, cx, request)
}

/// Like [`call`], for a request in MessagePack. The response has `cx.format`.
pub(crate) fn call_packed<S: Service>(
    mut target: Target<'_, S>,
    cx: &mut Context<'_>,
    request: &[u8],
) -> Result<(), String> {
    let called = Decoder::new(request, true).deserialize_any(Call { target: &mut target, request, cx: &mut *cx });
    // Types such as IP addresses and UUIDs should be strings, as in JSON, but many libraries encode them as bytes. No
    // method has run yet, so retry in binary mode.
    if called.is_err()
        && cx.answer.is_empty()
        && Decoder::new(request, false).deserialize_any(Call { target: &mut target, request, cx }).is_ok()
    {
        return Ok(());
    }
    called.map_err(|error| error.to_string())
}

/// Like [`call`], for a request in JSON, whose bytes may be base64.
fn call_json<S: Service>(mut target: Target<'_, S>, cx: &mut Context<'_>, request: &[u8]) -> Result<(), String> {
    let is_timer = matches!(target, Target::Timer(_));
    let mut call = |cx: &mut Context<'_>, with_lists: &[u8]| {
        let mut json = serde_json::Deserializer::from_slice(with_lists);
        let called = json.deserialize_any(Call { target: &mut target, request, cx });
        called.and_then(|()| json.end()).map_err(|error| error.to_string())
    };
    // A translation costs fuel for each byte, so a method without bytes gets one only if its arguments don't fit. Its
    // client may be that of another version, and send `$base64`.
    let mut failed = None;
    if is_timer || !method_has_bytes::<S>(request) {
        match call(cx, request) {
            Err(why) if !is_timer && cx.answer.is_empty() => failed = Some(why),
            called => return called,
        }
    }
    match Translated::new::<S>(request)? {
        Some(translated) => call(cx, translated.request.as_bytes()).map(|()| translated.finish(&mut cx.answer)),
        None => failed.map_or_else(|| call(cx, request), Err),
    }
}

/// Name of the optional first entry of a JSON request, which holds the idempotency key.
const ONCE: &str = "$once";

struct Call<'c, 's, 'x, 'r, S> {
    target: &'c mut Target<'s, S>,
    /// The request as the client has sent it, to which its idempotency key is bound.
    request: &'r [u8],
    cx: &'c mut Context<'x>,
}

impl<S: Service> Call<'_, '_, '_, '_, S> {
    fn make<'de, A: MapAccess<'de>>(self, method: &str, arguments: A) -> Result<(), A::Error> {
        match self.target {
            Target::Request(state) => state.request(self.cx, method, arguments),
            Target::Query(state) => state.query(self.cx, method, arguments),
            Target::Timer(state) => state.timer(self.cx, method, arguments),
        }
    }
}

/// A method's name or an idempotency key, which is copied only if it contains escape sequences.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de, S: Service> Visitor<'de> for Call<'_, '_, '_, '_, S> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a call such as {\"METHOD\": {\"ARGUMENT\": …}}")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Some(Name(mut method)) = map.next_key()? else { return Err(A::Error::custom("which method?")) };
        if method == ONCE {
            let Name(key) = map.next_value()?;
            if self.cx.format != Format::Json {
                return Err(A::Error::custom("answers are kept as JSON alone"));
            }
            if self.cx.replay_method(&key, self.request).map_err(A::Error::custom)? {
                while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
                return Ok(());
            }
            Name(method) = map.next_key()?.ok_or_else(|| A::Error::custom("which method?"))?;
        }
        self.make(&method, &mut map)?;
        match map.next_key::<IgnoredAny>()? {
            None => Ok(()),
            Some(_) => Err(A::Error::custom("a request calls one method")),
        }
    }
}

/// Returns the error for an unknown method.
pub fn no_method<E: Error>(method: &str, known: &[&str]) -> E {
    match known {
        [] => E::custom(format_args!("there is no method {method:?}")),
        known => E::custom(format_args!("there is no method {method:?}, but {}", known.join(", "))),
    }
}

/// Returns the error for a query that names a method which changes the state.
pub fn no_query<E: Error>(method: &str) -> E {
    E::custom(format_args!("{method:?} changes the state, so it is called by a request and not by a query"))
}

/// Deserialises a timer's JSON call as `T`, and serialises it again. None if it doesn't match `T`.
pub fn convert_timer<T: Later + DeserializeOwned>(call: &str) -> Option<String> {
    serde_json::from_slice::<T>(call.as_bytes()).ok().map(|call| json(&call))
}

/// Parses the configuration for `#[init]` or `#[configure]`, which is JSON.
///
/// # Errors
/// If it can't be parsed.
pub fn configuration<T: DeserializeOwned>(config: &[u8]) -> Result<T, String> {
    let config = config.strip_prefix(b"\xef\xbb\xbf").unwrap_or(config);
    let config = if config.trim_ascii().is_empty() { b"{}" } else { config };
    serde_json::from_slice(config).map_err(|error| format!("the configuration: {error}"))
}

/// Checks that the configuration is empty, for a service that takes none.
///
/// # Errors
/// If it contains any setting.
pub fn without_configuration(config: &[u8]) -> Result<(), String> {
    match configuration::<Map<String, Value>>(config) {
        Ok(settings) if settings.is_empty() => Ok(()),
        _ => Err("the cluster has a configuration: take it with #[configure]".to_owned()),
    }
}
