// Shows who waits for a promise, which JavaScript itself can't see. runtime/workflows/races.js follows these links.

// How far the search for resolving functions goes into the functions that a callback can call.
enum { HELD_DEPTH = 3 };

static bool is_resolving_function(JSValue value) {
    JSClassID class = JS_GetClassID(value);
    return class == JS_CLASS_PROMISE_RESOLVE_FUNCTION || class == JS_CLASS_PROMISE_REJECT_FUNCTION;
}

// Returns the promise that a resolving function settles, or null if it can no longer do that.
static JSValue promise_of(JSValue function) {
    if (!is_resolving_function(function)) return JS_UNDEFINED;
    JSPromiseFunctionData *data = JS_VALUE_GET_OBJ(function)->u.promise_function_data;
    return data->presolved->already_resolved ? JS_NULL : js_dup(data->promise);
}

static void append(JSContext *ctx, JSValue list, JSValue value) {
    JS_SetPropertyUint32(ctx, list, JS_VALUE_GET_OBJ(list)->u.array.count, value);
}

// Adds the promises to `list` whose resolving functions a function has in its closure. A `let` doesn't count, as it may
// get another promise's function later.
static void append_held(JSContext *ctx, JSValue list, JSValue function, int depth) {
    if (is_resolving_function(function)) append(ctx, list, promise_of(function));
    JSFunctionBytecode *code = depth > 0 ? JS_GetFunctionBytecode(function) : NULL;
    for (int i = 0; code && i < code->closure_var_count; i++) {
        JSVarRef *reference = JS_VALUE_GET_OBJ(function)->u.func.var_refs[i];
        bool is_let = code->closure_var[i].is_lexical && !code->closure_var[i].is_const;
        if (reference && !is_let) append_held(ctx, list, *reference->pvalue, depth - 1);
    }
}

// Returns a `Follower` (runtime/workflows/native.js) for what happens when a promise is fulfilled.
static JSValue describe_reaction(JSContext *ctx, JSPromiseReactionData *reaction) {
    JSValue code = reaction->handler, next = reaction->resolving_funcs[0];
    JSAsyncFunctionState *suspended = NULL;
    JSCFunctionDataRecord *built_in = JS_GetOpaque(code, JS_CLASS_C_FUNCTION_DATA);
    if (is_resolving_function(code)) {
        next = code;
    } else if (JS_GetClassID(code) == JS_CLASS_ASYNC_FUNCTION_RESOLVE) {
        JSAsyncFunctionData *function = JS_VALUE_GET_OBJ(code)->u.async_function_data;
        next = function->resolving_funcs[0];
        suspended = &function->func_state;
    } else if (built_in && built_in->func == js_promise_all_resolve_element) {
        next = built_in->data[3];
    } else if (built_in && built_in->func == js_async_generator_resolve_function) {
        JSAsyncGeneratorData *generator = JS_GetOpaque(built_in->data[0], JS_CLASS_ASYNC_GENERATOR);
        if (!list_empty(&generator->queue))
            next = list_entry(generator->queue.next, JSAsyncGeneratorRequest, link)->resolving_funcs[0];
    }
    JSValue held = JS_NULL;
    if (JS_IsObject(code) && !built_in && !is_resolving_function(code)) {
        held = JS_NewArray(ctx);
        append_held(ctx, held, suspended ? suspended->frame.cur_func : code, HELD_DEPTH);
        for (int i = 0; suspended && i < suspended->argc; i++)
            append_held(ctx, held, suspended->frame.arg_buf[i], HELD_DEPTH - 1);
    }
    JSValue pair[] = {promise_of(next), held};
    return JS_NewArrayFrom(ctx, 2, pair);
}

// Returns the followers of a pending promise. Any other value has none.
JSValue engine_followers(JSContext *ctx, JSValue promise) {
    JSValue list = JS_NewArray(ctx);
    JSPromiseData *data = JS_GetOpaque(promise, JS_CLASS_PROMISE);
    if (!data) return list;
    struct list_head *link;
    list_for_each(link, &data->promise_reactions[0])
        append(ctx, list, describe_reaction(ctx, list_entry(link, JSPromiseReactionData, link)));
    return list;
}

// Says whether the running code is a workflow's clean-up. clean-up.patch
void engine_set_cleaning_up(JSRuntime *rt, bool is_cleaning_up) {
    rt->is_cleaning_up = is_cleaning_up;
}
