//! Knows which strings with `{secret:NAME}` the author has written.
//!
//! A user can send the same characters, so a string is recognised by its address. That stays the same wherever the
//! script passes the string, while all that is parsed or concatenated has a new one. Only interning could give a user's
//! text the address of an equal string, so the author's are never interned.

use std::{borrow::Cow, cell::RefCell};

use service::Request;

use crate::{
    js::{Kind, Result, Value, context},
    quickjs::{JS_AtomToString, JS_ValueToAtom, engine_module_variables},
};

pub(crate) const PLACEHOLDER: &str = "{secret:";

thread_local! {
    /// The author's strings, each with a copy that [`Request`] takes for a literal.
    static LITERALS: RefCell<Vec<(Value, &'static str)>> = const { RefCell::new(Vec::new()) };
}

/// Remembers a value as the author's if it is a string with a placeholder, and returns whether it has done so. The
/// compiler calls this for each literal of a module (quickjs/engine.c).
#[unsafe(no_mangle)]
extern "C" fn engine_keep_literal(value: Value) -> bool {
    let text = (value.kind() == Kind::String).then(|| value.to_text().ok()).flatten();
    let Some(text) = text.filter(|text| text.contains(PLACEHOLDER)).map(Cow::into_owned) else { return false };
    // A copy stays interned for ever, and stands in if the script uses the string as the name of a property.
    let copy = Value::from(text.as_str());
    // SAFETY: the context is valid, and the result is a new reference.
    let interned = unsafe { Value::checked(JS_AtomToString(context(), JS_ValueToAtom(context(), copy.raw()))) };
    let is_unique = interned.is_ok_and(|interned| interned.address() != value.address());
    if is_unique {
        let text: &'static str = text.leak();
        Request::add_literal(text);
        LITERALS.with_borrow_mut(|literals| literals.push((value, text)));
    }
    is_unique
}

/// Treats the strings in top-level variables as literals. Call this during the build, before there are users.
pub(crate) fn keep_variables() -> Result<()> {
    // SAFETY: the context is valid, and the result is a new array.
    let variables = unsafe { Value::checked(engine_module_variables(context())) }?;
    for value in variables.elements()?.into_iter().filter(|value| find(value).is_none()) {
        engine_keep_literal(value);
    }
    Ok(())
}

/// Returns the text of a value, if the value is one of the author's strings with a placeholder.
pub(crate) fn find(value: &Value) -> Option<&'static str> {
    let is_same = |literal: &Value| value.kind() == Kind::String && literal.address() == value.address();
    LITERALS.with_borrow(|literals| literals.iter().find(|(literal, _)| is_same(literal)).map(|(_, text)| *text))
}
