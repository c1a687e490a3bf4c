// Adds `RegExp.$1` and its relatives, which browsers and Node.js have, and older packages use.
//
// After `/(\d+) km/.test("12 km")`, `RegExp.$1` is "12". A match only notes its text and positions, and the getters cut
// the parts out. Each call, and each stretch of a workflow, begins without a match: a user must not see another's text,
// and a replay must see what the first run saw.

// Parts 0 to 9 are the whole match and its first groups.
enum { PART_LAST_GROUP = 10, PART_INPUT, PART_BEFORE, PART_AFTER };

static struct {
    // The text that was searched, or no string if nothing has matched.
    JSValue text;
    int part_count;
    // Where each part starts and ends in the characters of `text`. NULL for a group that took no part in the match.
    uint8_t *bounds[PART_LAST_GROUP + 1][2];
} last_match;

void engine_forget_match(JSContext *ctx) {
    if (!JS_IsString(last_match.text)) return;
    JS_FreeValue(ctx, last_match.text);
    last_match.text = JS_UNDEFINED;
}

// Whether the innermost running script is a file of runtime/. Its functions stand for built-ins, which leave no match.
static bool is_runtime_running(JSRuntime *rt) {
    static const char prefix[] = "replicator:";
    for (JSStackFrame *frame = rt->current_stack_frame; frame; frame = frame->prev_frame) {
        JSFunctionBytecode *code = JS_GetFunctionBytecode(frame->cur_func);
        if (!code) continue;
        if (__JS_AtomIsTaggedInt(code->filename)) return false;
        JSString *file = rt->atom_array[code->filename];
        return file->len >= strlen(prefix) && memcmp(str8(file), prefix, strlen(prefix)) == 0;
    }
    return false;
}

static void note_match(JSContext *ctx, JSValue text, uint8_t **captures, int count) {
    if (is_runtime_running(ctx->rt)) return;
    set_value(ctx, &last_match.text, js_dup(text));
    last_match.part_count = min_int(count, PART_LAST_GROUP + 1);
    for (int part = 0; part < last_match.part_count; part++) {
        int group = part == PART_LAST_GROUP ? count - 1 : part;
        memcpy(last_match.bounds[part], &captures[2 * group], sizeof last_match.bounds[part]);
    }
}

static JSValue get_match_part(JSContext *ctx, JSValue receiver, int part) {
    if (!JS_IsString(last_match.text)) return js_empty_string(ctx->rt);
    if (part == PART_INPUT) return js_dup(last_match.text);
    if (part == PART_LAST_GROUP && last_match.part_count > 1) part = last_match.part_count - 1;
    if (part <= PART_LAST_GROUP && part >= last_match.part_count) return js_empty_string(ctx->rt);
    uint8_t **bounds = last_match.bounds[part <= PART_LAST_GROUP ? part : 0];
    if (!bounds[0] || !bounds[1]) return js_empty_string(ctx->rt);
    JSString *text = JS_VALUE_GET_STRING(last_match.text);
    int start = (bounds[0] - str8(text)) >> text->is_wide_char, end = (bounds[1] - str8(text)) >> text->is_wide_char;
    if (part == PART_BEFORE) return js_sub_string(ctx, text, 0, start);
    if (part == PART_AFTER) return js_sub_string(ctx, text, end, text->len);
    return js_sub_string(ctx, text, start, end);
}

#define GETTER(name, part) JS_CGETSET_MAGIC_DEF(name, get_match_part, NULL, part)
static const JSCFunctionListEntry match_getters[] = {
    GETTER("$1", 1), GETTER("$2", 2), GETTER("$3", 3), GETTER("$4", 4), GETTER("$5", 5),
    GETTER("$6", 6), GETTER("$7", 7), GETTER("$8", 8), GETTER("$9", 9),
    GETTER("$&", 0), GETTER("lastMatch", 0),
    GETTER("$+", PART_LAST_GROUP), GETTER("lastParen", PART_LAST_GROUP),
    GETTER("$_", PART_INPUT), GETTER("input", PART_INPUT),
    GETTER("$`", PART_BEFORE), GETTER("leftContext", PART_BEFORE),
    GETTER("$'", PART_AFTER), GETTER("rightContext", PART_AFTER),
};

void engine_add_match_getters(JSContext *ctx) {
    JS_SetPropertyFunctionList(ctx, ctx->regexp_ctor, match_getters, countof(match_getters));
}
