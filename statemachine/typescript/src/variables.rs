//! Exposes the functions of `quickjs/variables.c` to `runtime/variables.js`.

use crate::{
    binding::add_functions,
    js::{Value, context},
    quickjs::{
        JS_IsWeakMap, JS_IsWeakSet, engine_closure, engine_defining_file, engine_fingerprint, engine_heap_changes,
        engine_modules, engine_record_heap, engine_recorded_instances,
    },
};

pub(crate) fn install(native: &Value) {
    // SAFETY: the context is valid. The functions borrow their arguments, of any type, and return new values.
    unsafe {
        add_functions(
            native,
            &[
                (c"modules", |_| Value::checked(engine_modules(context()))),
                (c"closure", |call| Value::checked(engine_closure(context(), call.get(0).raw()))),
                (c"definingFile", |call| Value::checked(engine_defining_file(context(), call.get(0).raw()))),
                (c"fingerprint", |call| Ok(engine_fingerprint(context(), call.get(0).raw(), call.get(1).raw()).into())),
                (c"recordHeap", |_| {
                    engine_record_heap(context());
                    Ok(Value::UNDEFINED)
                }),
                (c"recordedInstances", |call| Value::checked(engine_recorded_instances(context(), call.get(0).raw()))),
                (c"heapChanges", |_| Value::checked(engine_heap_changes(context()))),
                (c"isWeak", |call| Ok((JS_IsWeakMap(call.get(0).raw()) || JS_IsWeakSet(call.get(0).raw())).into())),
            ],
        );
    }
}
