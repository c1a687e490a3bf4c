/* The hooks that keys.patch makes SQLite call. keys.c defines and explains them. */

struct BtCursor;
struct Btree;
struct BtreePayload;
struct sqlite3_value;
struct VTable;

static void read_tree(const char *hook, struct BtCursor *cursor);
static void read_row(const char *hook, struct BtCursor *cursor, int64_t rowid);
static void read_prefix(const char *hook, struct BtCursor *cursor, const struct sqlite3_value *values, int count);
static void read_virtual(const char *hook, struct VTable *table);
static void write_tree(const char *hook, struct Btree *btree, uint32_t root);
static void write_new(const char *hook, struct BtCursor *cursor, const struct BtreePayload *entry, int flags);
static void write_current(const char *hook, struct BtCursor *cursor);
static void write_virtual(const char *hook, struct VTable *table);
