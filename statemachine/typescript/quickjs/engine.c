// QuickJS, and the few functions that need its private types. build.sh compiles this file with the source from the
// crate rquickjs-sys, after applying the patches in `corrections` and `hooks` to it.

#include "cutils.h"
#include "quickjs.h"

// The functions that the hooks call.
struct JSFunctionBytecode;
struct JSParseState;
static void append_format(DynBuf *buffer, const char *format, ...);
static JSValue join_scheme(JSContext *ctx, JSValue left, JSValue right);
static bool keep_literal(JSValue text);
static int next_token(struct JSParseState *s);
static inline void note_call(JSValue function);
static void note_match(JSContext *ctx, JSValue text, uint8_t **captures, int count);
static char *note_source(struct JSParseState *s, const uint8_t *start, size_t length);
static JSValue read_source(JSContext *ctx, struct JSFunctionBytecode *function);
static JSValue stringify(JSContext *ctx, JSValueConst value, JSValueConst replacer, JSValueConst space);

// src/loader.rs
bool engine_is_loading(void);
int engine_source_line(size_t offset, int line);

#include "quickjs.c"

#include "collector.c"
#include "effects.c"
#include "function-text.c"
#include "json.c"
#include "last-match.c"
#include "variables.c"

// src/literals.rs
bool engine_keep_literal(JSValue value);
JSValue engine_join_scheme(const JSValue *scheme, const JSValue *key);

// Joins a scheme and the placeholder of a secret, and frees both. Returns undefined for any other two values.
static JSValue join_scheme(JSContext *ctx, JSValue left, JSValue right) {
    bool are_strings = JS_VALUE_GET_TAG(left) == JS_TAG_STRING && JS_VALUE_GET_TAG(right) == JS_TAG_STRING;
    bool may_be_key = are_strings && JS_VALUE_GET_STRING(right)->len && string_get(JS_VALUE_GET_STRING(right), 0) == '{';
    JSValue joined = may_be_key ? engine_join_scheme(&left, &right) : JS_UNDEFINED;
    if (JS_IsUndefined(joined)) return joined;
    JS_FreeValue(ctx, left);
    JS_FreeValue(ctx, right);
    return joined;
}

// Notes a literal that has a placeholder for a secret. Returns false for any other literal.
static bool keep_literal(JSValue text) {
    return engine_is_loading() && engine_keep_literal(js_dup(text));
}

// Reads a token, and gives it its line in the author's TypeScript.
static int next_token(JSParseState *s) {
    bool follows_using = token_is_pseudo_keyword(s, JS_ATOM_using);
    int result = next_unmapped_token(s);
    s->token.line_num = engine_source_line(s->token.ptr - s->buf_start, s->token.line_num);
    s->line_num = engine_source_line(s->token.ptr - s->buf_start, s->line_num);
    // At these two places, the parser compares lines to see that there is no line break.
    if (!s->got_lf && (follows_using || s->token.val == TOK_ARROW)) s->last_line_num = s->token.line_num;
    return result;
}

// Like `dbuf_printf`, for formats with only %s and %d.
static void append_format(DynBuf *buffer, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    if (!buffer->size) dbuf_claim(buffer, 256);
    for (char digits[16]; *format; format++) {
        if (*format != '%') dbuf_putc(buffer, *format);
        else if (*++format == 's') dbuf_putstr(buffer, va_arg(arguments, const char *));
        else if (*format == 'd') dbuf_put(buffer, digits, i32toa(digits, va_arg(arguments, int)));
        else abort();
    }
    va_end(arguments);
}

// `RunningFrame` in src/quickjs.rs.
typedef struct {
    char function[100], file[256];
    int line;
} RunningFrame;

// Fills `found`, which has only zeros, with the innermost running function whose file `is_wanted`. Returns false if
// there is none. Neither allocates nor runs a script, so it works after a trap.
bool engine_find_frame(JSContext *ctx, bool is_wanted(const RunningFrame *), RunningFrame *found) {
    JSAtom last_file = JS_ATOM_NULL;
    for (JSStackFrame *frame = ctx->rt->current_stack_frame; frame; frame = frame->prev_frame) {
        JSFunctionBytecode *code = JS_GetFunctionBytecode(frame->cur_func);
        // Reading the file's name for each call of a deep recursion would take too much fuel.
        if (!code || code->filename == last_file) continue;
        last_file = code->filename;
        JS_AtomGetStr(ctx, found->file, sizeof found->file, code->filename);
        if (!is_wanted(found)) continue;

        int column;
        bool has_begun = frame->cur_pc > code->byte_code_buf;
        found->line = find_line_num(ctx, code, has_begun ? frame->cur_pc - code->byte_code_buf - 1 : 0, &column);

        JSProperty *property;
        JSShapeProperty *kind = find_own_property(&property, JS_VALUE_GET_OBJ(frame->cur_func), JS_ATOM_name);
        if (kind && !(kind->flags & JS_PROP_TMASK) && JS_VALUE_GET_TAG(property->u.value) == JS_TAG_STRING) {
            JSString *name = JS_VALUE_GET_STRING(property->u.value);
            if (name->is_wide_char) utf8_encode_buf16(found->function, sizeof found->function, str16(name), name->len);
            else utf8_encode_buf8(found->function, sizeof found->function, str8(name), name->len);
        }
        return true;
    }
    return false;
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

// Says whether the running code is a workflow's clean-up. hooks/clean-up.patch
void engine_set_cleaning_up(JSRuntime *rt, bool is_cleaning_up) {
    rt->is_cleaning_up = is_cleaning_up;
}

// Calls a function as if no other were running, so that the stacks of its errors end with it.
JSValue engine_call_alone(JSContext *ctx, JSValue function) {
    JSStackFrame *callers = ctx->rt->current_stack_frame;
    ctx->rt->current_stack_frame = NULL;
    JSValue result = JS_Call(ctx, function, JS_UNDEFINED, 0, NULL);
    ctx->rt->current_stack_frame = callers;
    return result;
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
