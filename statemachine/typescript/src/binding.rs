//! Exposes Rust functions and values to scripts.

use std::{cell::Cell, ffi::CStr, marker::PhantomData, ptr, slice};

use crate::{
    js::{Kind, Result, Thrown, Value, context},
    quickjs::*,
};

/// The receiver and the arguments of a call from a script.
pub(crate) struct Arguments<'a> {
    pub(crate) this: &'a Value,
    pub(crate) all: &'a [Value],
}

impl Arguments<'_> {
    pub(crate) fn get(&self, at: usize) -> &Value {
        static UNDEFINED: Value = Value::UNDEFINED;
        self.all.get(at).unwrap_or(&UNDEFINED)
    }

    pub(crate) fn text(&self, at: usize) -> Result<std::borrow::Cow<'_, str>> {
        if self.get(at).kind() == Kind::String { self.get(at).to_text() } else { Err(wrong(at, "a string")) }
    }

    pub(crate) fn number(&self, at: usize) -> Result<f64> {
        self.get(at).as_number().filter(|number| number.is_finite()).ok_or_else(|| wrong(at, "a finite number"))
    }

    pub(crate) fn bytes(&self, at: usize) -> Result<Vec<u8>> {
        self.get(at).as_bytes().ok_or_else(|| wrong(at, "a Uint8Array"))
    }
}

fn wrong(at: usize, expected: &str) -> Thrown {
    Thrown::type_error(format!("argument {} must be {expected}", at + 1))
}

pub(crate) type Function = fn(&Arguments<'_>) -> Result<Value>;

/// Defines each Rust function in `functions` as a method of the JavaScript `object`.
pub(crate) fn add_functions(object: &Value, functions: &[(&CStr, Function)]) {
    for (name, function) in functions {
        let (opaque, name_text) = (*function as *mut c_void, name.to_string_lossy());
        // SAFETY: `enter` reads `opaque` as a `Function`.
        let made = unsafe { Value::checked(JS_NewCClosure(context(), Some(enter), name.as_ptr(), None, 0, 0, opaque)) };
        object.set(&name_text, made.expect("a function can be made"));
    }
}

unsafe extern "C" fn enter(
    _: *mut JSContext,
    this: JSValue,
    count: c_int,
    start: *mut JSValue,
    _: c_int,
    function: *mut c_void,
) -> JSValue {
    // SAFETY: `Value` has the layout of `JSValue`, QuickJS keeps the values alive, and `add_functions` has set the last
    // argument.
    let (this, all, function) = unsafe {
        let all: &[Value] = if count == 0 { &[] } else { slice::from_raw_parts(start.cast(), count as usize) };
        (&*(&raw const this).cast::<Value>(), all, std::mem::transmute::<*mut c_void, Function>(function))
    };
    function(&Arguments { this, all }).map_or(JS_EXCEPTION, Value::into_raw)
}

/// A JavaScript class whose instances each own a `T`. The garbage collector doesn't trace `T`, so a `T` must not
/// reference its owner.
pub(crate) struct Class<T> {
    id: Cell<JSClassID>,
    content: PhantomData<T>,
}

impl<T> Class<T> {
    pub(crate) const fn new() -> Self {
        Self { id: Cell::new(0), content: PhantomData }
    }

    /// Registers the class, and returns its prototype.
    pub(crate) fn register(&self, name: &'static CStr) -> Value {
        unsafe extern "C" fn finalize<T>(_: *mut JSRuntime, object: JSValue) {
            // SAFETY: `wrap` has stored a `Box<T>` as the object's opaque pointer.
            drop(unsafe { Box::from_raw(JS_GetAnyOpaque(object, &mut 0).cast::<T>()) });
        }
        let (class_name, finalizer, exotic) = (name.as_ptr(), Some(finalize::<T> as _), ptr::null_mut());
        let definition = JSClassDef { class_name, finalizer, gc_mark: None, call: None, exotic };
        let prototype = Value::object();
        // SAFETY: the context is valid, and QuickJS copies the definition.
        unsafe {
            let runtime = JS_GetRuntime(context());
            JS_NewClass(runtime, JS_NewClassID(runtime, self.id.as_ptr()), &definition);
            JS_SetClassProto(context(), self.id.get(), prototype.clone().into_raw());
        }
        prototype
    }

    pub(crate) fn wrap(&self, content: T) -> Result<Value> {
        // SAFETY: the object is new, and has this class.
        unsafe {
            let object = Value::checked(JS_NewObjectClass(context(), self.id.get()))?;
            JS_SetOpaque(object.raw(), Box::into_raw(Box::new(content)).cast());
            Ok(object)
        }
    }

    /// Returns the `T` that `object` owns, or `None` if `object` isn't an instance of this class.
    pub(crate) fn content<'a>(&self, object: &'a Value) -> Option<&'a T> {
        // SAFETY: objects of this class own a `T` until they are freed.
        unsafe { JS_GetOpaque(object.raw(), self.id.get()).cast::<T>().as_ref() }
    }
}
