// Shows who waits for a promise, which JavaScript itself can't see. runtime/workflows/races.js follows these links.

static bool is_resolving_function(JSValue value) {
    JSClassID class = JS_GetClassID(value);
    return class == JS_CLASS_PROMISE_RESOLVE_FUNCTION || class == JS_CLASS_PROMISE_REJECT_FUNCTION;
}

// Whether a promise's handler runs JavaScript, and doesn't only pass the value to another promise.
static bool is_code(JSValue handler) {
    return JS_IsObject(handler) && !JS_GetOpaque(handler, JS_CLASS_C_FUNCTION_DATA) && !is_resolving_function(handler);
}

// Whether the next job calls a callback, or resumes an async function.
bool engine_is_code_next(JSRuntime *rt) {
    JSJobEntry *job = list_entry(rt->job_list.next, JSJobEntry, link);
    return !list_empty(&rt->job_list) && job->job_func == promise_reaction_job && is_code(job->argv[2]);
}

// Returns the promise that a resolving function settles, or null if it can no longer do that.
static JSValue promise_of(JSValue function) {
    if (!is_resolving_function(function)) return JS_UNDEFINED;
    JSPromiseFunctionData *data = JS_VALUE_GET_OBJ(function)->u.promise_function_data;
    return data->presolved->already_resolved ? JS_NULL : js_dup(data->promise);
}

// Returns a `Follower` (runtime/workflows/native.js) for what happens when a promise is fulfilled.
static JSValue describe_reaction(JSContext *ctx, JSPromiseReactionData *reaction) {
    JSValue code = reaction->handler, next = reaction->resolving_funcs[0];
    JSCFunctionDataRecord *built_in = JS_GetOpaque(code, JS_CLASS_C_FUNCTION_DATA);
    if (is_resolving_function(code)) {
        next = code;
    } else if (JS_GetClassID(code) == JS_CLASS_ASYNC_FUNCTION_RESOLVE) {
        next = JS_VALUE_GET_OBJ(code)->u.async_function_data->resolving_funcs[0];
    } else if (built_in && built_in->func == js_promise_all_resolve_element) {
        next = built_in->data[3];
    } else if (built_in && built_in->func == js_async_generator_resolve_function) {
        JSAsyncGeneratorData *generator = JS_GetOpaque(built_in->data[0], JS_CLASS_ASYNC_GENERATOR);
        if (!list_empty(&generator->queue))
            next = list_entry(generator->queue.next, JSAsyncGeneratorRequest, link)->resolving_funcs[0];
    }
    JSValue pair[] = {promise_of(next), js_bool(is_code(code))};
    return JS_NewArrayFrom(ctx, 2, pair);
}

// Returns the followers of a pending promise. Any other value has none.
JSValue engine_followers(JSContext *ctx, JSValue promise) {
    JSValue list = JS_NewArray(ctx);
    JSPromiseData *data = JS_GetOpaque(promise, JS_CLASS_PROMISE);
    if (!data) return list;
    uint32_t length = 0;
    struct list_head *link;
    list_for_each(link, &data->promise_reactions[0])
        JS_SetPropertyUint32(ctx, list, length++, describe_reaction(ctx, list_entry(link, JSPromiseReactionData, link)));
    return list;
}

// Returns whether a fulfilled promise has got a follower since the last call with `resets`. QuickJS sets the flag for each
// new follower, and reads it only for rejections.
bool engine_is_followed(JSValue promise, bool resets) {
    JSPromiseData *data = JS_GetOpaque(promise, JS_CLASS_PROMISE);
    if (!data || data->promise_state != JS_PROMISE_FULFILLED) return false;
    data->is_handled &= !resets;
    return data->is_handled;
}

// Says whether the running code is a workflow's clean-up. hooks/clean-up.patch
void engine_set_cleaning_up(JSRuntime *rt, bool is_cleaning_up) {
    rt->is_cleaning_up = is_cleaning_up;
}
