// Collects cycles at a cost that doesn't depend on the size of the heap. Reference counts free everything else.
//
// QuickJS's own collector visits all objects. With a large heap it would need more fuel than a request has, the host
// would undo it, and every later request would start it again. But its method, trial deletion, is sound for any subset
// of the objects: a reference from outside the subset just keeps its target alive. So there are three generations:
//
// - fixed: the objects that exist after the build and after `init`. They are never examined.
// - young (`rt->gc_obj_list`): the objects of the current call, which are examined at its end. Mostly none are left.
// - kept: the objects that have survived their call, because a variable refers to them. Calls that add to them
//   examine a slice of the oldest, in proportion to what they add.
//
// A dead cycle stays if it never fits a slice. The next version of the module starts without it.

// Minimum weight of a slice. Examining it takes about 2 million units of fuel.
#define SLICE_WEIGHT_MIN 4096
// How much the heap may grow before a slice is due. A few objects can hold long strings.
#define GROWTH_BYTES_MAX (1 << 20)

static struct list_head fixed_objects = LIST_HEAD_INIT(fixed_objects), kept_objects = LIST_HEAD_INIT(kept_objects);
// Twice the weight of the objects that were kept since the last slice.
static size_t slice_weight;
// The smallest size of the heap since the last slice.
static size_t lowest_bytes;

// Returns the size of the heap (src/allocator.rs).
size_t engine_heap_bytes(void);

#define for_each_object(object, list) \
    for (JSGCObjectHeader *object = (void *)(list)->next; &object->link != (list); object = (void *)object->link.next)

static void move_object(JSGCObjectHeader *object, struct list_head *list) {
    list_del(&object->link);
    list_add_tail(&object->link, list);
}

// Estimates the work of examining an object, without visiting its children.
static size_t weigh(JSGCObjectHeader *header) {
    if (JS_GC_TYPE(header) != JS_GC_OBJ_TYPE_JS_OBJECT) return 1;
    JSObject *object = (JSObject *)header;
    size_t children = object->shape->prop_count;
    if (object->class_id == JS_CLASS_ARRAY && object->fast_array) children += object->u.array.count;
    bool is_map = object->class_id >= JS_CLASS_MAP && object->class_id <= JS_CLASS_WEAKSET;
    if (is_map && object->u.map_state) children += 2 * object->u.map_state->record_count;
    return 1 + children / 8;
}

// In these three functions, the mark says that the child belongs to the subset.
static void subtract_reference(JSRuntime *rt, JSGCObjectHeader *child) {
    if (JS_GC_MARK(child)) JS_REF_COUNT(child)--;
}

static void restore_reference(JSRuntime *rt, JSGCObjectHeader *child) {
    if (JS_GC_MARK(child)) JS_REF_COUNT(child)++;
}

static void revive(JSRuntime *rt, JSGCObjectHeader *child) {
    if (JS_GC_MARK(child) && ++JS_REF_COUNT(child) == 1) move_object(child, &rt->gc_obj_list);
}

// Frees the garbage in `rt->gc_obj_list`, and moves the other objects to the kept ones. Returns their weight.
static size_t collect_subset(JSRuntime *rt) {
    struct list_head *subset = &rt->gc_obj_list, *garbage = &rt->tmp_obj_list, *link, *next;
    init_list_head(garbage);
    for_each_object(object, subset) JS_GC_MARK(object) = 1;
    for_each_object(object, subset) mark_children(rt, object, subtract_reference);
    list_for_each_safe(link, next, subset) {
        JSGCObjectHeader *object = list_entry(link, JSGCObjectHeader, link);
        if (JS_REF_COUNT(object) == 0) move_object(object, garbage);
    }
    for_each_object(object, subset) mark_children(rt, object, revive);
    for_each_object(object, garbage) mark_children(rt, object, restore_reference);
    // An object outside the subset may lose its last reference here. It is freed with its own slice.
    gc_free_cycles(rt);
    size_t weight = 0;
    list_for_each_safe(link, next, subset) {
        JSGCObjectHeader *object = list_entry(link, JSGCObjectHeader, link);
        JS_GC_MARK(object) = 0;
        weight += weigh(object);
        move_object(object, &kept_objects);
    }
    return weight;
}

// Call this at the end of each call for a log entry.
void engine_collect(JSRuntime *rt) {
    if (list_empty(&rt->gc_obj_list)) return;
    slice_weight += 2 * collect_subset(rt);
    size_t bytes = engine_heap_bytes();
    if (bytes < lowest_bytes) lowest_bytes = bytes;
    if (slice_weight < SLICE_WEIGHT_MIN) {
        if (bytes - lowest_bytes < GROWTH_BYTES_MAX) return;
        slice_weight = SLICE_WEIGHT_MIN;
    }
    for (size_t taken = 0; taken < slice_weight && !list_empty(&kept_objects);) {
        JSGCObjectHeader *oldest = list_entry(kept_objects.next, JSGCObjectHeader, link);
        size_t weight = weigh(oldest);
        bool fits = weight <= slice_weight;
        move_object(oldest, fits ? &rt->gc_obj_list : &kept_objects);
        taken += fits ? weight : 1;
    }
    collect_subset(rt);
    slice_weight = 0;
    lowest_bytes = engine_heap_bytes();
}

// Collects the young garbage, makes the other young objects fixed, and turns QuickJS's own collector off.
void engine_fix_heap(JSRuntime *rt) {
    JS_SetGCThreshold(rt, SIZE_MAX);
    collect_subset(rt);
    while (!list_empty(&kept_objects)) move_object((JSGCObjectHeader *)kept_objects.next, &fixed_objects);
}
