//! Gives `runtime/variables.js` the variables of the script.

use crate::{
    binding::add_functions,
    js::{Value, context},
    quickjs::engine_module_variables,
};

pub(crate) fn install(native: &Value) {
    // SAFETY: the context is valid, and the result is a new array.
    add_functions(native, &[(c"moduleVariables", |_| unsafe { Value::checked(engine_module_variables(context())) })]);
}
