//! Tracks which strings containing a `{secret:NAME}` placeholder are literals in the author's source.
//!
//! A user can send the same characters, so a literal is identified by its address. The address is stable wherever the
//! script passes the string, while parsing or concatenation allocates a new string. Only interning could give a user's
//! string the address of an equal literal, so these literals are never interned.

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
    /// Each string literal with a placeholder, and a leaked copy that is registered with [`Request`] as a literal.
    static LITERALS: RefCell<Vec<(Value, &'static str)>> = const { RefCell::new(Vec::new()) };
    /// Whether [`engine_join_scheme`] applies. Only services with workflows need it.
    pub(crate) static JOINS_SCHEMES: Cell<bool> = const { Cell::new(false) };
}

/// Registers `value` as a source literal if it is a string with a secret placeholder, and returns true if so. QuickJS's
/// compiler calls this for each literal in a module (quickjs/engine.c).
#[unsafe(no_mangle)]
extern "C" fn engine_keep_literal(value: Value) -> bool {
    let text = (value.kind() == Kind::String).then(|| value.to_text().ok()).flatten();
    let Some(text) = text.filter(|text| text.contains(PLACEHOLDER)).map(Cow::into_owned) else { return false };
    // Intern a copy permanently, so that using the literal as a property name interns the copy and not the literal.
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

/// Concatenates `Bearer `, `Token ` or `token ` with a secret placeholder literal, and registers the result as a
/// literal too. API client libraries build their `Authorization` header this way. Returns undefined for all other
/// operands, which quickjs/engine.c then concatenates as usual.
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

/// Registers the strings in top-level variables as literals. Call this only at build time, before any user input
/// exists.
pub(crate) fn keep_variables() -> Result<()> {
    // SAFETY: the context is valid, and the result is a new array.
    let variables = unsafe { Value::checked(engine_module_variables(context())) }?;
    for value in variables.elements()?.into_iter().filter(|value| find(value).is_none()) {
        engine_keep_literal(value);
    }
    Ok(())
}

/// Returns the text of `value` if `value` is a registered source literal with a secret placeholder.
pub(crate) fn find(value: &Value) -> Option<&'static str> {
    let is_same = |literal: &Value| value.kind() == Kind::String && literal.address() == value.address();
    LITERALS.with_borrow(|literals| literals.iter().find(|(literal, _)| is_same(literal)).map(|(_, text)| *text))
}
