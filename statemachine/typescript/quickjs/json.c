// A fast path of `JSON.stringify` for plain data. It reads objects by their shapes, and allocates only its output.
//
// It runs no code of the script. So where it meets anything else, such as a getter, `toJSON`, a proxy or a cycle, it can
// give up, and the general algorithm begins anew.

#define PLAIN_DEPTH_MAX 64

// The objects that contain the value being written, from the innermost.
typedef struct Ancestor {
    const JSObject *object;
    const struct Ancestor *parent;
} Ancestor;

static bool write_plain(StringBuffer *out, JSValueConst value, const Ancestor *parent);

static bool needs_escape(uint32_t c) {
    return c < 0x20 || c == '"' || c == '\\' || is_surrogate(c);
}

static bool write_escaped(StringBuffer *out, JSValueConst text) {
    JSValue quoted = JS_ToQuotedString(out->ctx, text);
    if (!JS_IsException(quoted)) return !string_buffer_concat_value_free(out, quoted);
    string_buffer_set_error(out);
    return false;
}

static bool write_quoted(StringBuffer *out, JSString *text) {
    bool is_escaped = false;
    if (text->is_wide_char) {
        for (const uint16_t *c = str16(text), *end = c + text->len; c < end; c++) is_escaped |= needs_escape(*c);
    } else {
        for (const uint8_t *c = str8(text), *end = c + text->len; c < end; c++) is_escaped |= needs_escape(*c);
    }
    if (is_escaped) return write_escaped(out, JS_MKPTR(JS_TAG_STRING, text));
    return !string_buffer_putc8(out, '"') && !string_buffer_concat(out, text, 0, text->len) && !string_buffer_putc8(out, '"');
}

static bool write_plain_array(StringBuffer *out, const Ancestor *self) {
    const JSObject *array = self->object;
    JSValue length = array->prop[0].u.value;
    // An array may end with holes, which are looked up in its prototypes.
    if (!array->fast_array || JS_VALUE_GET_TAG(length) != JS_TAG_INT || JS_VALUE_GET_INT(length) != array->u.array.count) {
        return false;
    }
    if (string_buffer_putc8(out, '[')) return false;
    for (uint32_t at = 0; at < array->u.array.count; at++) {
        JSValue element = array->u.array.u.values[at];
        if (at > 0 && string_buffer_putc8(out, ',')) return false;
        if (!write_plain(out, JS_IsUndefined(element) ? JS_NULL : element, self)) return false;
    }
    return !string_buffer_putc8(out, ']');
}

static bool write_plain_object(StringBuffer *out, const Ancestor *self) {
    JSShape *shape = self->object->shape;
    const JSShapeProperty *properties = get_shape_prop(shape);
    bool is_first = true;
    if (string_buffer_putc8(out, '{')) return false;
    for (int at = 0; at < shape->prop_count; at++) {
        JSAtom name = properties[at].atom;
        uint32_t index;
        if (name == JS_ATOM_NULL || !(properties[at].flags & JS_PROP_ENUMERABLE)) continue;
        // Array indexes are listed before other keys, in ascending order.
        if (JS_AtomIsArrayIndex(out->ctx, &index, name) || (properties[at].flags & JS_PROP_TMASK)) return false;
        JSString *key = out->ctx->rt->atom_array[name];
        JSValue value = self->object->prop[at].u.value;
        if (key->atom_type != JS_ATOM_TYPE_STRING || JS_IsUndefined(value)) continue;
        if (!is_first && string_buffer_putc8(out, ',')) return false;
        if (!write_quoted(out, key) || string_buffer_putc8(out, ':') || !write_plain(out, value, self)) return false;
        is_first = false;
    }
    return !string_buffer_putc8(out, '}');
}

// Appends the JSON of `value`. Returns false if it isn't plain data, or after an exception.
static bool write_plain(StringBuffer *out, JSValueConst value, const Ancestor *parent) {
    char digits[16];
    switch (JS_VALUE_GET_NORM_TAG(value)) {
    case JS_TAG_STRING:
        return write_quoted(out, JS_VALUE_GET_STRING(value));
    case JS_TAG_STRING_ROPE:
        return write_escaped(out, value);
    case JS_TAG_INT:
        return !string_buffer_write8(out, (uint8_t *)digits, i32toa(digits, JS_VALUE_GET_INT(value)));
    case JS_TAG_FLOAT64:
        return !string_buffer_concat_value(out, isfinite(JS_VALUE_GET_FLOAT64(value)) ? value : JS_NULL);
    case JS_TAG_BOOL:
    case JS_TAG_NULL:
        return !string_buffer_concat_value(out, value);
    case JS_TAG_OBJECT:
        break;
    default:
        return false;
    }
    JSObject *object = JS_VALUE_GET_OBJ(value);
    for (JSObject *holder = object; holder; holder = holder->shape->proto) {
        bool is_ordinary = holder->class_id == JS_CLASS_OBJECT || holder->class_id == JS_CLASS_ARRAY;
        if (!is_ordinary || find_own_property1(holder, JS_ATOM_toJSON)) return false;
    }
    int depth = 0;
    for (const Ancestor *ancestor = parent; ancestor; ancestor = ancestor->parent) {
        if (ancestor->object == object || ++depth == PLAIN_DEPTH_MAX) return false;
    }
    Ancestor self = {object, parent};
    return object->class_id == JS_CLASS_ARRAY ? write_plain_array(out, &self) : write_plain_object(out, &self);
}

// Implements `JSON.stringify(value, replacer, space)`.
static JSValue stringify(JSContext *ctx, JSValueConst value, JSValueConst replacer, JSValueConst space) {
    if (JS_IsUndefined(replacer) && JS_IsUndefined(space) && !js_check_stack_overflow(ctx->rt, PLAIN_DEPTH_MAX * 256)) {
        StringBuffer out;
        if (string_buffer_init(ctx, &out, 128)) return JS_EXCEPTION;
        if (write_plain(&out, value, NULL)) return string_buffer_end(&out);
        bool has_thrown = out.error_status != 0;
        string_buffer_free(&out);
        if (has_thrown) return JS_EXCEPTION;
    }
    return JS_JSONStringify(ctx, value, replacer, space);
}
