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

// Makes the existing closures keep the variables of `scope`, so that later ones get new variables.
static void emit_new_variables(JSParseState *s, int scope) {
    emit_op(s, OP_leave_scope);
    emit_u16(s, scope);
}

// Begins a block that `break` or `continue` can leave. Notes the scope of a `for (;;)`, as QuickJS does only for `using`.
static void push_block(int for_scope, JSFunctionDef *function, BlockEnv *block, JSAtom name, int on_break,
                       int on_continue, int drop_count) {
    original_push_block(function, block, name, on_break, on_continue, drop_count);
    block->using_scope_level = for_scope;
}

// Compiles a jump. Each round of `for (let …;;)` must have its own variables, also after `continue`.
static int emit_jump(const char *caller, JSParseState *s, int op, int label) {
    if (op == OP_goto && !strcmp(caller, "emit_break")) {
        for (BlockEnv *block = s->cur_func->top_break; block; block = block->prev) {
            if (block->label_cont == label && block->using_scope_level >= 0) emit_new_variables(s, block->using_scope_level);
        }
    }
    return original_emit_goto(s, op, label);
}

// Compiles the target of a jump. That of `catch` is inside the parameter's scope, which must get new variables too.
static int emit_target(bool is_of_try, JSParseState *s, int label) {
    bool is_catch = is_of_try && get_prev_opcode(s->cur_func) == OP_enter_scope;
    int position = original_emit_label(s, label);
    if (is_catch) emit_new_variables(s, s->cur_func->scope_level);
    return position;
}

// If the body of `for await` throws, the loop must await `return()` and ignore its errors.
static void emit_for_await_handler(JSParseState *s) {
    emit_op(s, OP_drop); // QuickJS's handler, which doesn't wait
    int thrown = emit_goto(s, OP_catch, -1), loop = emit_goto(s, OP_goto, -1);
    emit_label(s, thrown); // iterator, next, error
    emit_op(s, OP_nip);
    int failed = emit_goto(s, OP_catch, -1);
    emit_op(s, OP_dup3);
    emit_op(s, OP_drop);
    emit_op(s, OP_drop); // iterator, error, handler, iterator
    emit_op(s, OP_get_field2);
    emit_atom(s, JS_ATOM_return);
    emit_op(s, OP_call_method);
    emit_u16(s, 0);
    emit_op(s, OP_await);
    emit_op(s, OP_throw); // Like a missing or failing `return`, this reaches the next line.
    emit_label(s, failed);
    emit_op(s, OP_drop);
    emit_op(s, OP_throw);
    emit_label(s, loop);
}

// Compiles an operation. A block in a loop must get new variables, even if an exception has ended its last round.
static void emit_operation(const char *caller, JSParseState *s, uint8_t op) {
    if (op == OP_enter_scope && s->cur_func->top_break) emit_new_variables(s, s->cur_func->scope_count - 1);
    original_emit_op(s, op);
    if (op == OP_for_await_of_start && !strcmp(caller, "js_parse_for_in_of")) emit_for_await_handler(s);
}

// Continues an async generator after `await`. If it ends, all waiting calls of `next()` must get an answer.
static JSValue(js_async_generator_resolve_function)(JSContext *ctx, JSValue self, int count, JSValue *args, int magic, JSValue *data) {
    JSValue result = original_continue_generator(ctx, self, count, args, magic, data);
    JSAsyncGeneratorData *generator = JS_GetOpaque(data[0], JS_CLASS_ASYNC_GENERATOR);
    while (generator->state == JS_ASYNC_GENERATOR_STATE_COMPLETED && !list_empty(&generator->queue)) {
        js_async_generator_resume_next(ctx, generator);
    }
    return result;
}

// Calls `Symbol.dispose` for `await using`. An exception must become a rejection, which is awaited.
static JSValue(js_sync_dispose_wrapper)(JSContext *ctx, JSValue self, int count, JSValue *args, int magic, JSValue *data) {
    JSValue result = original_sync_dispose(ctx, self, count, args, magic, data);
    if (!JS_IsException(result)) return result;
    JSValue error = JS_GetException(ctx);
    result = js_promise_resolve(ctx, ctx->promise_ctor, 1, &error, true);
    JS_FreeValue(ctx, error);
    return result;
}
