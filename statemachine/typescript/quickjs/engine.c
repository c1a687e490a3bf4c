// QuickJS, and the few functions that need its private types. build.sh compiles this file with the source from the
// crate rquickjs-sys.

#include "quickjs.h"

// Puts `push_constant` between the compiler and its function `emit_push_const`. The first token of the arguments tells
// that function's definition from its calls.
struct JSParseState;
static int push_constant(struct JSParseState *s, JSValue value, bool as_atom);
#define emit_push_const(...) EMIT_PUSH_CONST_##__VA_ARGS__)
#define EMIT_PUSH_CONST_JSParseState original_push_constant(JSParseState
#define EMIT_PUSH_CONST_s push_constant(s

#include "quickjs.c"

#include "collector.c"

// src/literals.rs
bool engine_keep_literal(JSValue value);

// Compiles a constant. A literal with a placeholder for a secret isn't interned, so no other string has its address.
static int push_constant(JSParseState *s, JSValue value, bool as_atom) {
    return original_push_constant(s, value, as_atom && !(s->is_module && engine_keep_literal(js_dup(value))));
}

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

// Returns an object with the properties of `model`, a plain object with only data properties, and takes their values
// from `values`. This is several times faster than adding one property after the other.
JSValue engine_object_like(JSContext *ctx, JSValue model, const JSValue *values) {
    JSShape *shape = JS_VALUE_GET_OBJ(model)->shape;
    JSValue object = JS_NewObjectFromShape(ctx, js_dup_shape(shape), JS_CLASS_OBJECT, NULL);
    if (JS_IsException(object)) abort();
    for (int i = 0; i < shape->prop_count; i++) JS_VALUE_GET_OBJ(object)->prop[i].u.value = values[i];
    return object;
}

// Returns the characters of a string that has one byte (Latin-1) for each, without a copy. NULL for other values.
const uint8_t *engine_latin1(JSValue value, size_t *length) {
    if (JS_VALUE_GET_TAG(value) != JS_TAG_STRING) return NULL;
    JSString *string = JS_VALUE_GET_STRING(value);
    *length = string->len;
    return string->is_wide_char ? NULL : str8(string);
}

// Whether a value may be the first argument of a tagged template. Arrays from JSON are extensible, and have no `raw`.
bool engine_is_template(JSValue value) {
    if (!JS_IsArray(value)) return false;
    JSObject *object = JS_VALUE_GET_OBJ(value);
    return !object->extensible && find_own_property1(object, JS_ATOM_raw);
}

// Makes later allocations come from one new arena for each size, which is never freed. Otherwise they would fill the
// gaps all over the script's heap, and each page that a query writes to must be copied.
void engine_renew_arenas(JSRuntime *rt) {
    for (int size = 0; size < JS_ARENA_BLOCK_SIZE_COUNT; size++) {
        struct list_head *link, *next;
        list_for_each_safe(link, next, &rt->arena_state.free_arena_list[size]) init_list_head(link);
        init_list_head(&rt->arena_state.free_arena_list[size]);
        js_arena_malloc(rt, arena_block_sizes[size] - sizeof(JSMallocBlockHeader));
    }
}
