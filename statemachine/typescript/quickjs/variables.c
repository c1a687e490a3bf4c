// Reads what JavaScript itself can't: the variables of modules and closures, and all that an object holds. No getter or
// proxy runs meanwhile. runtime/variables.js walks the heap with these functions.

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

// Returns for each module the function whose closure has its top-level variables, and its `import.meta`.
JSValue engine_modules(JSContext *ctx) {
    JSValue list = JS_NewArray(ctx);
    uint32_t length = 0;
    struct list_head *link;
    list_for_each(link, &ctx->loaded_modules) {
        JSModuleDef *module = list_entry(link, JSModuleDef, link);
        if (!JS_IsObject(module->func_obj)) continue;
        JSValue pair[] = {js_dup(module->func_obj), JS_GetImportMeta(ctx, module)};
        JS_SetPropertyUint32(ctx, list, length++, JS_NewArrayFrom(ctx, 2, pair));
    }
    return list;
}

// Returns a `Variable` (runtime/engine.js) for each variable in the closure of a function, without a module's imports.
JSValue engine_closure(JSContext *ctx, JSValue function) {
    JSValue list = JS_NewArray(ctx);
    JSFunctionBytecode *code = JS_GetFunctionBytecode(function);
    for (int i = 0, length = 0; code && i < code->closure_var_count; i++) {
        JSVarRef *reference = JS_VALUE_GET_OBJ(function)->u.func.var_refs[i];
        if (!reference || code->closure_var[i].closure_type == JS_CLOSURE_MODULE_IMPORT) continue;
        JSValue variable = JS_NewObjectProto(ctx, JS_NULL);
        JS_SetProperty(ctx, variable, JS_ATOM_name, JS_AtomToString(ctx, code->closure_var[i].var_name));
        JS_SetPropertyStr(ctx, variable, "address", js_uint32((uintptr_t)reference));
        add_property(ctx, JS_VALUE_GET_OBJ(variable), JS_ATOM_value, JS_PROP_VARREF)->u.var_ref = reference;
        JS_REF_COUNT(reference)++;
        JS_SetPropertyUint32(ctx, list, length++, variable);
    }
    return list;
}

// Returns the file that defines a function, or the class of an object. Undefined for built-in functions and classes.
JSValue engine_defining_file(JSContext *ctx, JSValue value) {
    JSFunctionBytecode *code = JS_GetFunctionBytecode(value);
    JSObject *object = JS_IsObject(value) ? JS_VALUE_GET_OBJ(value) : NULL;
    for (; object && !code; object = object->shape->proto) {
        JSProperty *property;
        JSShapeProperty *kind = find_own_property(&property, object, JS_ATOM_constructor);
        if (kind && !(kind->flags & JS_PROP_TMASK)) code = JS_GetFunctionBytecode(property->u.value);
    }
    return code ? JS_AtomToString(ctx, code->filename) : JS_UNDEFINED;
}

// The running call of `engine_fingerprint`. It is static because QuickJS passes no data to the callbacks of `gc_mark`.
static struct {
    JSContext *ctx;
    uint64_t hash;
    JSValue children;
    uint32_t child_count;
} fingerprint;

static void digest_bits(uint64_t bits) {
    fingerprint.hash = (fingerprint.hash ^ bits) * 0x9e3779b97f4a7c15;
    fingerprint.hash ^= fingerprint.hash >> 29;
}

static void digest_bytes(const uint8_t *bytes, size_t length) {
    digest_bits(length);
    for (; length >= 8; bytes += 8, length -= 8) digest_bits(get_u64(bytes));
    while (length--) digest_bits(*bytes++);
}

static void digest_value(JSValue value) {
    JSContext *ctx = fingerprint.ctx;
    if (JS_IsString(value) || JS_IsBigInt(value)) {
        JSValue text = JS_ToString(ctx, value);
        JSString *string = JS_VALUE_GET_STRING(text);
        digest_bytes(strv(string), string->len << string->is_wide_char);
        JS_FreeValue(ctx, text);
        return;
    }
    // An integer may also be stored as a float.
    digest_bits(JS_VALUE_GET_TAG(value) == JS_TAG_INT ? js_float64(JS_VALUE_GET_INT(value)) : value);
    // A module's namespace only repeats its top-level variables.
    if (JS_IsObject(fingerprint.children) && JS_IsObject(value) && JS_GetClassID(value) != JS_CLASS_MODULE_NS) {
        JS_SetPropertyUint32(ctx, fingerprint.children, fingerprint.child_count++, js_dup(value));
    }
}

static void digest_object(JSObject *object) {
    digest_value(object ? JS_MKPTR(JS_TAG_OBJECT, object) : JS_NULL);
}

// Digests the position and the local variables of a suspended function.
static void digest_frame(JSStackFrame *frame) {
    digest_bits((uintptr_t)frame->cur_pc);
    for (JSValue *value = frame->arg_buf; value < frame->cur_sp; value++) digest_value(*value);
}

static void digest_marked(JSRuntime *rt, JSGCObjectHeader *child) {
    if (JS_GC_TYPE(child) == JS_GC_OBJ_TYPE_JS_OBJECT) digest_object((JSObject *)child);
    if (JS_GC_TYPE(child) == JS_GC_OBJ_TYPE_ASYNC_FUNCTION) mark_children(rt, child, digest_marked);
}

// Private fields are properties too.
static void digest_properties(JSObject *object) {
    for (int i = 0; i < object->shape->prop_count; i++) {
        JSShapeProperty *kind = &get_shape_prop(object->shape)[i];
        JSProperty *property = &object->prop[i];
        if (kind->atom == JS_ATOM_NULL) continue;
        digest_bits(kind->atom);
        switch (kind->flags & JS_PROP_TMASK) {
        case JS_PROP_GETSET:
            digest_object(property->u.getset.getter);
            digest_object(property->u.getset.setter);
            break;
        case JS_PROP_VARREF:
            digest_value(*property->u.var_ref->pvalue);
            break;
        case JS_PROP_AUTOINIT:
            // QuickJS makes prototypes and built-in methods at their first use, which would look like a change.
            JS_AutoInitProperty(fingerprint.ctx, object, kind->atom, property, kind);
            // fall through
        default:
            digest_value(property->u.value);
        }
    }
}

// Digests what an object of a built-in class holds besides its properties.
static void digest_slots(JSObject *object) {
    struct list_head *link;
    switch (object->class_id) {
    case JS_CLASS_ARRAY:
    case JS_CLASS_ARGUMENTS:
        for (uint32_t i = 0; i < object->u.array.count; i++) digest_value(object->u.array.u.values[i]);
        return;
    case JS_CLASS_MAP ... JS_CLASS_WEAKSET:
        list_for_each(link, &object->u.map_state->records) {
            JSMapRecord *record = list_entry(link, JSMapRecord, link);
            if (record->empty) continue;
            digest_value(record->key);
            digest_value(record->value);
        }
        return;
    case JS_CLASS_ARRAY_BUFFER:
    case JS_CLASS_SHARED_ARRAY_BUFFER:
        digest_bytes(object->u.array_buffer->data, object->u.array_buffer->byte_length);
        break;
    case JS_CLASS_DATE:
        digest_value(object->u.object_data);
        break;
    case JS_CLASS_PROMISE:
        digest_bits(object->u.promise_data->promise_state);
        break;
    case JS_CLASS_ARRAY_ITERATOR:
    case JS_CLASS_STRING_ITERATOR:
        digest_bits(object->u.array_iterator_data->idx);
        break;
    case JS_CLASS_MAP_ITERATOR:
    case JS_CLASS_SET_ITERATOR:
        digest_bits((uintptr_t)object->u.map_iterator_data->cur_record);
        break;
    case JS_CLASS_GENERATOR:
        if (object->u.generator_data->state == JS_GENERATOR_STATE_COMPLETED) break;
        digest_frame(&object->u.generator_data->func_state.frame);
        break;
    case JS_CLASS_ASYNC_GENERATOR:
        if (object->u.async_generator_data->state >= JS_ASYNC_GENERATOR_STATE_AWAITING_RETURN) break;
        digest_frame(&object->u.async_generator_data->func_state.frame);
        break;
    }
    // The collector knows the objects within every class, such as the target of a proxy, but no other values.
    JSRuntime *rt = fingerprint.ctx->rt;
    JSClassGCMark *mark = rt->class_array[object->class_id].gc_mark;
    if (mark) mark(rt, JS_MKPTR(JS_TAG_OBJECT, object), digest_marked);
}

// Returns a hash of what an object holds, without its closure. Other objects count by their addresses, so the caller
// must keep them alive. They are added to `children`, if that is an empty array.
double engine_fingerprint(JSContext *ctx, JSValue value, JSValue children) {
    if (!JS_IsObject(value)) return 0;
    fingerprint = (typeof(fingerprint)){.ctx = ctx, .children = children};
    JSObject *object = JS_VALUE_GET_OBJ(value);
    digest_object(object->shape->proto);
    digest_properties(object);
    digest_slots(object);
    return fingerprint.hash >> 11;
}

// An object or a captured variable, and its fingerprint at the end of `init`.
typedef struct {
    JSGCObjectHeader *header;
    double fingerprint;
} Recorded;

static DynBuf recorded;

#define for_each_recorded(item) \
    for (Recorded *item = (Recorded *)recorded.buf; (uint8_t *)item < recorded.buf + recorded.size; item++)

static double fingerprint_header(JSContext *ctx, JSGCObjectHeader *header) {
    if (JS_GC_TYPE(header) == JS_GC_OBJ_TYPE_JS_OBJECT) {
        return engine_fingerprint(ctx, JS_MKPTR(JS_TAG_OBJECT, header), JS_UNDEFINED);
    }
    fingerprint = (typeof(fingerprint)){.ctx = ctx, .children = JS_UNDEFINED};
    digest_value(*((JSVarRef *)header)->pvalue);
    return fingerprint.hash >> 11;
}

static void record_list(JSContext *ctx, struct list_head *list) {
    for_each_object(header, list) {
        bool is_object = JS_GC_TYPE(header) == JS_GC_OBJ_TYPE_JS_OBJECT;
        if (is_object ? ((JSObject *)header)->class_id == JS_CLASS_MODULE_NS
                      : JS_GC_TYPE(header) != JS_GC_OBJ_TYPE_VAR_REF) continue;
        // The reference keeps the address from being reused.
        JS_REF_COUNT(header)++;
        Recorded item = {header, fingerprint_header(ctx, header)};
        dbuf_put(&recorded, &item, sizeof item);
    }
}

// Records the fingerprints of all objects and captured variables. Each instance does this once, so it is much cheaper
// than a walk that finds their owners.
void engine_record_heap(JSContext *ctx) {
    dbuf_init(&recorded);
    engine_fix_heap(ctx->rt);
    record_list(ctx, &fixed_objects);
    // The prototypes and built-in methods that the fingerprints have created.
    record_list(ctx, &ctx->rt->gc_obj_list);
}

// Returns the recorded objects that have this prototype.
JSValue engine_recorded_instances(JSContext *ctx, JSValue prototype) {
    JSValue list = JS_NewArray(ctx);
    uint32_t length = 0;
    for_each_recorded(item) {
        if (JS_GC_TYPE(item->header) != JS_GC_OBJ_TYPE_JS_OBJECT) continue;
        if (((JSObject *)item->header)->shape->proto != JS_VALUE_GET_OBJ(prototype)) continue;
        JS_SetPropertyUint32(ctx, list, length++, js_dup(JS_MKPTR(JS_TAG_OBJECT, item->header)));
    }
    return list;
}

// Returns the objects, and the addresses of the variables, that have changed since `engine_record_heap`.
JSValue engine_heap_changes(JSContext *ctx) {
    JSValue list = JS_NewArray(ctx);
    uint32_t length = 0;
    for_each_recorded(item) {
        if (item->fingerprint == fingerprint_header(ctx, item->header)) continue;
        JSGCObjectHeader *header = item->header;
        bool is_object = JS_GC_TYPE(header) == JS_GC_OBJ_TYPE_JS_OBJECT;
        JSValue changed = is_object ? js_dup(JS_MKPTR(JS_TAG_OBJECT, header)) : js_uint32((uintptr_t)header);
        JS_SetPropertyUint32(ctx, list, length++, changed);
    }
    return list;
}
