//! Safe wrappers for QuickJS values. The module has one thread, one runtime and one context, which is never freed.

use std::{
    borrow::Cow,
    cell::Cell,
    ffi::{CString, c_void},
    ptr, slice,
};

use crate::quickjs::*;

thread_local! {
    pub(crate) static CONTEXT: Cell<*mut JSContext> = const { Cell::new(ptr::null_mut()) };
}

pub(crate) fn context() -> *mut JSContext {
    CONTEXT.get()
}

/// Marks that an exception is pending in the QuickJS context. [`Thrown::take`] retrieves the exception.
#[derive(Debug)]
pub(crate) struct Thrown;

pub(crate) type Result<T> = std::result::Result<T, Thrown>;

// SAFETY, for all calls of QuickJS in this file: the context is valid once a value exists, and a `Value` owns one
// reference. Functions that take over a reference get it from `into_raw`.

impl Thrown {
    pub(crate) fn new(exception: Value) -> Self {
        unsafe { JS_Throw(context(), exception.into_raw()) };
        Self
    }

    pub(crate) fn type_error(message: impl AsRef<str>) -> Self {
        let error = Value(unsafe { JS_NewTypeError(context(), c"".as_ptr()) });
        error.set("message", message.as_ref().into());
        Self::new(error)
    }

    pub(crate) fn take(self) -> Value {
        Value(unsafe { JS_GetException(context()) })
    }
}

/// An owned reference to a JavaScript value.
#[repr(transparent)]
pub(crate) struct Value(JSValue);

impl Clone for Value {
    fn clone(&self) -> Self {
        Self(unsafe { JS_DupValue(context(), self.0) })
    }
}

impl Drop for Value {
    fn drop(&mut self) {
        if unsafe { JS_VALUE_HAS_REF_COUNT(self.0) } {
            unsafe { JS_FreeValue(context(), self.0) }
        }
    }
}

/// The type of a value, with its content if that is a number or a boolean.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    Undefined,
    Null,
    Boolean(bool),
    Number(f64),
    BigInt,
    String,
    Object,
    Symbol,
}

/// JavaScript's `Number.MAX_SAFE_INTEGER`.
pub(crate) const SAFE_INTEGER_MAX: i64 = (1 << 53) - 1;

/// Converts `number` to an integer if it is whole and `|number| <= SAFE_INTEGER_MAX`.
pub(crate) fn safe_integer(number: f64) -> Option<i64> {
    Some(number as i64).filter(|integer| *integer as f64 == number && number.abs() <= SAFE_INTEGER_MAX as f64)
}

impl Value {
    pub(crate) const UNDEFINED: Self = Self(JS_UNDEFINED);
    pub(crate) const NULL: Self = Self(JS_NULL);

    /// Takes ownership of the result of a QuickJS function. Returns `Err` if the function has thrown.
    ///
    /// # Safety
    /// The caller must own a reference to `raw`.
    pub(crate) unsafe fn checked(raw: JSValue) -> Result<Self> {
        if unsafe { JS_IsException(raw) } { Err(Thrown) } else { Ok(Self(raw)) }
    }

    /// Takes ownership of a newly created value. Creation isn't expected to throw, because running out of memory traps.
    fn created(raw: JSValue) -> Self {
        unsafe { Self::checked(raw) }.expect("the value isn't too large")
    }

    pub(crate) fn raw(&self) -> JSValue {
        self.0
    }

    pub(crate) fn into_raw(self) -> JSValue {
        std::mem::ManuallyDrop::new(self).0
    }

    pub(crate) fn global() -> Self {
        Self(unsafe { JS_GetGlobalObject(context()) })
    }

    pub(crate) fn object() -> Self {
        Self::created(unsafe { JS_NewObject(context()) })
    }

    /// Creates an object with the same shape as `model`, and with `values` as its property values, in order.
    ///
    /// # Safety
    /// `model` must be a plain object with as many data properties as there are values, and none may have been deleted.
    pub(crate) unsafe fn object_like(model: &Self, mut values: Vec<Self>) -> Self {
        unsafe {
            values.set_len(0); // The object takes over the references.
            Self(engine_object_like(context(), model.0, values.as_ptr().cast()))
        }
    }

    pub(crate) fn array(mut elements: Vec<Self>) -> Self {
        let count = elements.len() as c_int;
        unsafe { elements.set_len(0) }; // The array takes over the references.
        Self::created(unsafe { JS_NewArrayFrom(context(), count, elements.as_ptr().cast()) })
    }

    pub(crate) fn big_int(integer: i64) -> Self {
        Self::created(unsafe { JS_NewBigInt64(context(), integer) })
    }

    /// Converts `integer` to a JavaScript number if it is a safe integer, and otherwise to a bigint.
    pub(crate) fn integer(integer: i128) -> Self {
        match i64::try_from(integer) {
            Ok(safe) if safe.unsigned_abs() <= SAFE_INTEGER_MAX as u64 => (safe as f64).into(),
            Ok(signed) => Self::big_int(signed),
            Err(_) => Self::created(unsafe { JS_NewBigUint64(context(), integer as u64) }),
        }
    }

    pub(crate) fn kind(&self) -> Kind {
        let raw = self.0;
        unsafe {
            match JS_VALUE_GET_NORM_TAG(raw) {
                JS_TAG_UNDEFINED => Kind::Undefined,
                JS_TAG_NULL => Kind::Null,
                JS_TAG_BOOL => Kind::Boolean(JS_VALUE_GET_BOOL(raw)),
                JS_TAG_INT => Kind::Number(JS_VALUE_GET_INT(raw).into()),
                JS_TAG_FLOAT64 => Kind::Number(JS_VALUE_GET_FLOAT64(raw)),
                JS_TAG_BIG_INT | JS_TAG_SHORT_BIG_INT => Kind::BigInt,
                JS_TAG_STRING | JS_TAG_STRING_ROPE => Kind::String,
                JS_TAG_OBJECT => Kind::Object,
                _ => Kind::Symbol,
            }
        }
    }

    pub(crate) fn is_nullish(&self) -> bool {
        matches!(self.kind(), Kind::Undefined | Kind::Null)
    }

    pub(crate) fn is_true(&self) -> bool {
        self.kind() == Kind::Boolean(true)
    }

    pub(crate) fn is_array(&self) -> bool {
        unsafe { JS_IsArray(self.0) }
    }

    pub(crate) fn is_function(&self) -> bool {
        unsafe { JS_IsFunction(context(), self.0) }
    }

    pub(crate) fn is_instance_of(&self, class: &Self) -> bool {
        unsafe { JS_IsInstanceOf(context(), self.0, class.0) == 1 }
    }

    /// Whether the value is an object literal or an instance of a script's class, unlike a `Map` or a `Date`.
    pub(crate) fn is_ordinary_object(&self) -> bool {
        const OBJECT_CLASS: JSClassID = 1;
        unsafe { JS_GetClassID(self.0) == OBJECT_CLASS || JS_IsProxy(self.0) }
    }

    pub(crate) fn as_number(&self) -> Option<f64> {
        if let Kind::Number(number) = self.kind() { Some(number) } else { None }
    }

    /// Returns a bigint's value. None for other values, and beyond 128 bits.
    pub(crate) fn as_big_int(&self) -> Option<i128> {
        match unsafe { JS_VALUE_GET_TAG(self.0) } {
            JS_TAG_SHORT_BIG_INT => Some(unsafe { JS_VALUE_GET_INT(self.0) }.into()),
            JS_TAG_BIG_INT => self.to_text().ok()?.parse().ok(),
            _ => None,
        }
    }

    /// Returns the content of a `Uint8Array`. It is a copy, because any script may resize the array.
    pub(crate) fn as_bytes(&self) -> Option<Vec<u8>> {
        if unsafe { JS_GetTypedArrayType(self.0) } != JSTypedArrayEnum_JS_TYPED_ARRAY_UINT8 as c_int {
            return None;
        }
        let mut length = 0;
        let start = unsafe { JS_GetUint8Array(context(), &mut length, self.0) };
        if start.is_null() {
            Thrown.take(); // The array is detached, and so empty.
            return Some(Vec::new());
        }
        Some(unsafe { slice::from_raw_parts(start, length as usize) }.to_vec())
    }

    /// Converts the value with JavaScript's `ToString`. A lone surrogate becomes U+FFFD.
    pub(crate) fn to_text(&self) -> Result<Cow<'_, str>> {
        let mut length = 0;
        let start = unsafe { engine_latin1(self.0, &mut length) };
        if !start.is_null() {
            let bytes = unsafe { slice::from_raw_parts(start, length as usize) };
            return Ok(match bytes.is_ascii() {
                true => Cow::Borrowed(unsafe { str::from_utf8_unchecked(bytes) }),
                false => bytes.iter().copied().map(char::from).collect(),
            });
        }
        let start = unsafe { JS_ToCStringLenUTF16(context(), &mut length, self.0) };
        if start.is_null() {
            return Err(Thrown);
        }
        let text = String::from_utf16_lossy(unsafe { slice::from_raw_parts(start, length as usize) });
        unsafe { JS_FreeCStringUTF16(context(), start) };
        Ok(text.into())
    }

    pub(crate) fn get(&self, name: &str) -> Result<Self> {
        self.get_key(&Key::new(name))
    }

    pub(crate) fn get_key(&self, key: &Key) -> Result<Self> {
        unsafe { Self::checked(JS_GetProperty(context(), self.0, key.0)) }
    }

    /// Defines a data property on an object that the engine has created. Bypasses setters, including `__proto__`.
    pub(crate) fn set(&self, name: &str, value: Self) {
        self.set_key(&Key::new(name), value);
    }

    pub(crate) fn set_key(&self, key: &Key, value: Self) {
        unsafe { JS_DefinePropertyValue(context(), self.0, key.0, value.into_raw(), JS_PROP_C_W_E as c_int) };
    }

    pub(crate) fn elements(&self) -> Result<Vec<Self>> {
        let mut length = 0;
        if unsafe { JS_GetLength(context(), self.0, &mut length) } < 0 {
            return Err(Thrown);
        }
        (0..length as u32).map(|at| unsafe { Self::checked(JS_GetPropertyUint32(context(), self.0, at)) }).collect()
    }

    /// Returns the object's own enumerable string-keyed properties, like `Object.entries`.
    pub(crate) fn entries(&self) -> Result<Vec<(String, Self)>> {
        let (mut keys, mut count, flags) = (ptr::null_mut(), 0, (JS_GPN_STRING_MASK | JS_GPN_ENUM_ONLY) as c_int);
        if unsafe { JS_GetOwnPropertyNames(context(), &mut keys, &mut count, self.0, flags) } < 0 {
            return Err(Thrown);
        }
        let entry = |at| unsafe {
            let atom = (*keys.add(at)).atom;
            let name = Self::checked(JS_AtomToString(context(), atom))?.to_text()?.into_owned();
            Ok((name, Self::checked(JS_GetProperty(context(), self.0, atom))?))
        };
        let entries = (0..count as usize).map(entry).collect();
        unsafe { JS_FreePropertyEnum(context(), keys, count) };
        entries
    }

    pub(crate) fn call(&self, arguments: &[Self]) -> Result<Self> {
        self.call_on(&Self::UNDEFINED, arguments)
    }

    pub(crate) fn call_on(&self, this: &Self, arguments: &[Self]) -> Result<Self> {
        let (count, start) = (arguments.len() as c_int, arguments.as_ptr().cast_mut().cast());
        unsafe { Self::checked(JS_Call(context(), self.0, this.0, count, start)) }
    }

    /// Evaluates source text. `flags` are those of `JS_Eval`.
    pub(crate) fn evaluate(file: &str, source: &str, flags: u32) -> Result<Self> {
        let (file, ended) = (CString::new(file).unwrap_or_default(), [source, "\0"].concat());
        let (start, length) = (ended.as_ptr().cast(), source.len() as size_t);
        unsafe { Self::checked(JS_Eval(context(), start, length, file.as_ptr(), flags as c_int)) }
    }

    /// Returns the address of an object or a module.
    pub(crate) fn address(&self) -> *mut c_void {
        unsafe { JS_VALUE_GET_PTR(self.0) }
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self(if value { JS_TRUE } else { JS_FALSE })
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Self {
        Self(JS_NewFloat64(number))
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::created(unsafe { JS_NewStringLen(context(), text.as_ptr().cast(), text.len() as size_t) })
    }
}

impl From<&[u8]> for Value {
    fn from(bytes: &[u8]) -> Self {
        Self::created(unsafe { JS_NewUint8ArrayCopy(context(), bytes.as_ptr(), bytes.len() as size_t) })
    }
}

impl<T: Into<Self>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::NULL, Into::into)
    }
}

/// The name of a property, interned.
#[derive(PartialEq, Eq)]
pub(crate) struct Key(JSAtom);

impl Key {
    pub(crate) fn new(name: &str) -> Self {
        Self(unsafe { JS_ValueToAtom(context(), Value::from(name).0) })
    }
}

impl Drop for Key {
    fn drop(&mut self) {
        unsafe { JS_FreeAtom(context(), self.0) }
    }
}
