//! Lets bytes travel as base64 in JSON requests and results.
//!
//! Serde and the TypeScript engine write bytes as a list of numbers, which takes about 3.6 characters for each byte.
//! This module rewrites the JSON text of a call, guided by the service's interface. So methods, timers, events, errors
//! and stored data see only lists. A serde adapter couldn't do that, as serde buffers tagged and flattened types.
//!
//! Arguments may have base64 wherever the interface marks bytes. A result has base64 only if the call has the argument
//! `"$base64": true`, because released clients expect lists.

pub(crate) mod base64;
mod outline;
mod translation;

use std::{any::TypeId, cell::RefCell};

use statemachine_wire::shapes::{self, BASE64_ARGUMENT, ShapeId, Shapes};

use self::{
    outline::Outline,
    translation::{Form, range_in, translate, translate_outline},
};
use crate::Service;

/// A JSON request whose bytes are lists.
pub(crate) struct Translated {
    pub(crate) request: String,
    /// The shape of the method's result, if the caller has asked for base64.
    result: Option<(&'static Shapes, ShapeId)>,
}

impl Translated {
    /// Translates a request. Returns None if it needs no translation, or is malformed, which its parser then reports.
    ///
    /// # Errors
    /// If bytes aren't valid base64.
    pub(crate) fn new<S: Service>(request: &[u8]) -> Result<Option<Self>, String> {
        let Ok(request) = str::from_utf8(request) else { return Ok(None) };
        let Some(outline) = Outline::of(request) else { return Ok(None) };
        let Some(call) = outline.children.iter().find(|member| !member.name().starts_with('$')) else {
            return Ok(None);
        };
        let (plain, wants_base64) = take_base64_argument(call)?.unzip();
        let method = shapes_of::<S>().and_then(|shapes| Some((shapes, shapes.methods.get(&*call.name())?)));
        let with_lists = method.map(|(shapes, method)| match &plain {
            Some(plain) => translate(shapes, method.arguments, plain, Form::List),
            None => translate_outline(shapes, method.arguments, call, Form::List),
        });
        let with_lists = with_lists.transpose().map_err(|why| format!("{}{why}", call.name()))?;
        let Some(arguments) = with_lists.or(plain) else { return Ok(None) };
        let range = range_in(request, call.text);
        let request = [&request[..range.start], &arguments, &request[range.end..]].concat();
        let result = method.filter(|_| wants_base64 == Some(true)).map(|(shapes, method)| (shapes, method.result));
        Ok(Some(Self { request, result }))
    }

    /// Rewrites the bytes in a successful `response` as base64, if the request has asked for that.
    pub(crate) fn finish(&self, response: &mut Vec<u8>) {
        const OK: &str = r#"{"ok":"#;
        let Some((shapes, shape)) = self.result else { return };
        let result = str::from_utf8(response).ok().and_then(|text| text.strip_prefix(OK)?.strip_suffix('}'));
        if let Some(Ok(result)) = result.map(|result| translate(shapes, shape, result, Form::Base64)) {
            *response = [OK, &result, "}"].concat().into_bytes();
        }
    }
}

/// Whether a JSON request calls a method that has bytes. Reads only as far as the arguments' opening bracket.
pub(crate) fn method_has_bytes<S: Service>(request: &[u8]) -> bool {
    shapes_of::<S>().is_some_and(|shapes| {
        let head = request.split(|byte| b"{[".contains(byte)).nth(1).unwrap_or_default();
        let name = head.rsplit(|byte| *byte == b'"').nth(1).and_then(|name| str::from_utf8(name).ok());
        // An idempotency key may contain a bracket, and a name may have escapes.
        let is_plain = head.trim_ascii_end().ends_with(b"\":") && !head.contains(&b'\\');
        !is_plain || name.is_some_and(|name| shapes.methods.contains_key(name))
    })
}

/// Returns the text of `arguments` without [`BASE64_ARGUMENT`], and that argument's value. None if it isn't among them.
fn take_base64_argument(arguments: &Outline<'_>) -> Result<Option<(String, bool)>, String> {
    let Some(taken) = arguments.member(BASE64_ARGUMENT) else { return Ok(None) };
    let value = taken.text.parse().map_err(|_| format!("{BASE64_ARGUMENT} must be true or false"))?;
    let others = arguments.children.iter().filter(|member| member.name() != BASE64_ARGUMENT);
    let others: Vec<String> = others.map(|member| [member.key, ":", member.text].concat()).collect();
    Ok(Some((format!("{{{}}}", others.join(",")), value)))
}

/// Computes the shapes of a service when it starts. Otherwise each query would compute them, because the host discards
/// a query's memory.
pub fn prepare_bytes<S: Service>() {
    shapes_of::<S>();
}

/// Returns the cached shapes of a service. None if its interface has no bytes.
fn shapes_of<S: Service>() -> Option<&'static Shapes> {
    thread_local! {
        /// A module has one service, but a program of unit tests may have several.
        static CACHE: RefCell<Vec<(TypeId, Option<&'static Shapes>)>> = const { RefCell::new(Vec::new()) };
    }
    CACHE.with_borrow_mut(|cache| {
        let cached = cache.iter().find(|(service, _)| *service == TypeId::of::<S>()).map(|(_, shapes)| *shapes);
        cached.unwrap_or_else(|| {
            let shapes = Shapes::of(&S::client_interface()).map(|shapes| &*Box::leak(Box::new(shapes)));
            cache.push((TypeId::of::<S>(), shapes));
            shapes
        })
    })
}
