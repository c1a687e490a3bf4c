// The text that `Function.prototype.toString` returns. A function from a file has only the position of its text in
// src/sources.rs, until a script first asks for it.

size_t engine_source_start(void);
void engine_read_source(size_t position, size_t length, char *out);

// Stands in for the text of a function.
typedef struct {
    // No text of a function begins with a zero.
    char zero;
    size_t position;
} SourcePosition;

// Returns what QuickJS stores as the `source` of the function that it has just parsed.
static char *note_source(JSParseState *s, const uint8_t *start, size_t length) {
    if (!engine_is_loading()) return js_strndup(s->ctx, (const char *)start, length);
    SourcePosition *noted = js_mallocz(s->ctx, sizeof *noted);
    if (noted) noted->position = engine_source_start() + (start - s->buf_start);
    return (char *)noted;
}

// Returns the text of a function, and keeps it: lodash asks for the text of a class once for each of its objects.
static JSValue read_source(JSContext *ctx, JSFunctionBytecode *function) {
    if (!function->source[0]) {
        char *text = js_mallocz(ctx, function->source_len + 1);
        if (!text) return JS_EXCEPTION;
        engine_read_source(((SourcePosition *)function->source)->position, function->source_len, text);
        js_free(ctx, function->source);
        function->source = text;
    }
    return JS_NewStringLen(ctx, function->source, function->source_len);
}
