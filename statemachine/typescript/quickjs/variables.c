// Reads the variables of a script, which JavaScript itself can't list.

// Returns the top-level variables of all evaluated modules, as a flat array: file, name, value, file, name, value, …
JSValue engine_module_variables(JSContext *ctx) {
    JSValue list = JS_NewArray(ctx);
    uint32_t length = 0;
    struct list_head *link;
    list_for_each(link, &ctx->loaded_modules) {
        JSModuleDef *module = list_entry(link, JSModuleDef, link);
        if (!JS_IsObject(module->func_obj)) continue;
        JSObject *function = JS_VALUE_GET_OBJ(module->func_obj);
        JSFunctionBytecode *code = function->u.func.function_bytecode;
        for (int i = 0; i < code->closure_var_count; i++) {
            if (code->closure_var[i].closure_type != JS_CLOSURE_MODULE_DECL) continue;
            JSValue value = *function->u.func.var_refs[i]->pvalue;
            if (JS_IsUninitialized(value)) continue;
            JS_SetPropertyUint32(ctx, list, length++, JS_AtomToString(ctx, module->module_name));
            JS_SetPropertyUint32(ctx, list, length++, JS_AtomToString(ctx, code->closure_var[i].var_name));
            JS_SetPropertyUint32(ctx, list, length++, js_dup(value));
        }
    }
    return list;
}
