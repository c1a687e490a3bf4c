// Where QuickJS silently differs from the standard and from Node.js. engine.c puts these functions in front of its own.

// Resumes a function after `await` or `yield`. If `next()` has rejected, `for await` must not call `return()`.
static JSValue resume_function(JSContext *ctx, JSAsyncFunctionState *state) {
    if (state->throw_flag && *state->frame.cur_pc == OP_iterator_get_value_done) {
        // The stack ends with the iterator, its `next`, the loop's handler and the awaited value.
        set_value(ctx, &state->frame.cur_sp[-4], JS_UNDEFINED);
    }
    return original_resume(ctx, state);
}

// Compiles a use of a private name. For a setter without a getter, `#name in object` must check the setter's class.
static int resolve_private(JSContext *ctx, JSFunctionDef *function, JSAtom name, int scope, int op, void *code) {
    bool is_reference;
    int kind = JS_VAR_NORMAL;
    bool is_check = op == OP_scope_in_private_field;
    if (is_check && resolve_scope_private_field1(ctx, &is_reference, &kind, function, name, scope) < 0) return -1;
    name = kind == JS_VAR_PRIVATE_SETTER ? get_private_setter_name(ctx, name) : JS_DupAtom(ctx, name);
    int result = original_resolve_private(ctx, function, name, scope, op, code);
    JS_FreeAtom(ctx, name);
    return result;
}
