// Proves that a request has changed no variable and no object that existed before it. Its refusal then needs no rollback.
//
// A request notes the functions that it calls, which includes getters, proxies and conversions. If it refuses, each must
// be listed as harmless (runtime/harmless.js), or have only instructions that read, compute, or build new objects. In any
// doubt the answer is no, and the host undoes the request.

// With more calls, a rollback adds little to the cost of the request.
#define NOTED_CALLS_MAX 48

static JSValue noted_calls[NOTED_CALLS_MAX];
static int noted_count;
// Whether `noted_calls` has all calls since `engine_watch_calls`.
static bool is_watching;

static inline void note_call(JSValue function) {
    if (!is_watching) return;
    // A function that resumes after `yield` or `await` is no object here. Its variables may be older than the request.
    is_watching = noted_count < NOTED_CALLS_MAX && JS_IsObject(function);
    if (is_watching) noted_calls[noted_count++] = js_dup(function);
}

// Forgets the noted calls, and says whether the next ones are noted.
void engine_watch_calls(JSContext *ctx, bool is_wanted) {
    while (noted_count) JS_FreeValue(ctx, noted_calls[--noted_count]);
    is_watching = is_wanted;
}

// The ranges follow quickjs-opcode.h. Iteration and `new` are missing, as they run built-in code without a noted call.
static bool is_harmless_instruction(int code) {
    switch (code) {
    // Constants, the operand stack, and the function's own variables.
    case OP_push_i32 ... OP_rot5l: case OP_push_bigint_i32: case OP_nop ... OP_set_arg3: case OP_get_loc ... OP_set_arg:
    case OP_set_loc_uninitialized ... OP_put_loc_check_init: case OP_close_loc:
    // Reading.
    case OP_get_var_undef: case OP_get_var: case OP_get_var_ref: case OP_get_var_ref_check:
    case OP_get_var_ref0 ... OP_get_var_ref3: case OP_get_field: case OP_get_field2: case OP_get_private_field:
    case OP_get_array_el: case OP_get_array_el2: case OP_get_length:
    // Operators, but `delete`.
    case OP_check_object ... OP_to_propkey2: case OP_neg ... OP_typeof: case OP_mul ... OP_private_in:
    case OP_is_undefined ... OP_typeof_is_function:
    // Literals of objects and arrays. The fields of a class are defined likewise, but only after `new`.
    case OP_array_from: case OP_define_field: case OP_set_name:
    // Jumps and calls.
    case OP_if_false ... OP_nip_catch: case OP_if_false8 ... OP_call3: case OP_call ... OP_tail_call_method:
    case OP_return: case OP_return_undef: case OP_throw: case OP_throw_error:
        return true;
    default:
        return false;
    }
}

static bool is_harmless_function(JSValue function, JSObject *listed) {
    for (uint32_t i = 0; i < listed->u.array.count; i++) {
        if (listed->u.array.u.values[i] == function) return true;
    }
    if (JS_GetClassID(function) != JS_CLASS_BYTECODE_FUNCTION) return false;
    JSFunctionBytecode *code = JS_GetFunctionBytecode(function);
    for (int at = 0; at < code->byte_code_len; at += short_opcode_info(code->byte_code_buf[at]).size) {
        if (!is_harmless_instruction(code->byte_code_buf[at])) return false;
    }
    return true;
}

// Whether all calls since `engine_watch_calls` were harmless. `listed` is an array of functions that are known to be so.
bool engine_were_calls_harmless(JSValue listed) {
    bool are_harmless = is_watching && JS_IsArray(listed);
    for (int i = 0; are_harmless && i < noted_count; i++) {
        are_harmless = is_harmless_function(noted_calls[i], JS_VALUE_GET_OBJ(listed));
    }
    return are_harmless;
}
