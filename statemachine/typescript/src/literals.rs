//! Knows which strings with `{secret:NAME}` the author has written.
//!
//! A user can send the same characters, so a string is recognised by its address. That stays the same wherever the
//! script passes the string, while all that is parsed or concatenated has a new one. Only interning could give a user's
//! text the address of an equal string, so the author's are never interned.

use std::{
    borrow::Cow,
    cell::{Cell, RefCell},
};

use service::Request;

use crate::{
    js::{Kind, Result, Value, context},
    quickjs::{JS_AtomToString, JS_ValueToAtom, engine_module_variables},
};

pub(crate) const PLACEHOLDER: &str = "{secret:";

thread_local! {
    /// The author's strings, each with a copy that [`Request`] takes for a literal.
    static LITERALS: RefCell<Vec<(Value, &'static str)>> = const { RefCell::new(Vec::new()) };
    /// Whether [`engine_join_scheme`] applies. Only services with workflows need it.
    pub(crate) static JOINS_SCHEMES: Cell<bool> = const { Cell::new(false) };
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

/// Joins `Bearer ` or `Token ` and one of the author's placeholders to another of the author's strings. Vendors' libraries
/// do that with their key. Returns undefined for all other strings, which quickjs/engine.c then joins as usual.
#[unsafe(no_mangle)]
extern "C" fn engine_join_scheme(scheme: &Value, key: &Value) -> Value {
    let joined = || {
        let key = find(key).filter(|key| JOINS_SCHEMES.get() && key.starts_with(PLACEHOLDER))?;
        let text = scheme.to_text().ok().filter(|scheme| matches!(&**scheme, "Bearer " | "Token " | "token "))? + key;
        let known = LITERALS.with_borrow(|literals| Some(literals.iter().find(|(_, known)| *known == text)?.0.clone()));
        known.or_else(|| Some(Value::from(&*text)).filter(|joined| engine_keep_literal(joined.clone())))
    };
    joined().unwrap_or(Value::UNDEFINED)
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
