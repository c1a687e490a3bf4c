/* Reports which keys of its B-trees SQLite reads and writes. src/sql/statements/keys.rs turns them into the
 * dependencies of live queries. No SQL is analysed: joins, views, triggers and cascades all use cursors.
 *
 * A *tree* is a table or an index, identified by its root page. A *key* is a hash of a rowid, or of the first one to
 * PREFIX_MAX columns of an index entry. WHOLE_TREE stands for all keys.
 *
 * - A write reports the rowid, or each prefix, of the entry that it inserts, overwrites or deletes.
 * - A seek reports the key that it looks for, whether it finds an entry or not.
 * - A seek that begins a range reports only the columns that are equal throughout the range. The planner passes their
 *   number in the opcode's P5. Stepping needs no hook, as a loop ends at the first entry with another prefix.
 * - Every other way to position a cursor reports WHOLE_TREE. That includes ranges of rowids, and seeks whose P5 is 0,
 *   such as those of skip-scans.
 * - A virtual table also counts as a tree without keys, since it may cache its shadow tables, as FTS5 does.
 *
 * Invariant: if a write changes what a read has seen, both report the same tree, and the same key or WHOLE_TREE. So
 * values that compare equal must have equal hashes. A collision only causes a needless evaluation.
 *
 * keys.patch inserts the calls. Each call passes a name, by which `make judge` disables one hook at a time. */

_Static_assert(SQLITE_VERSION_NUMBER == 3055000,
               "check that keys.patch covers each function of btree.c that positions a cursor or changes an entry, and "
               "each opcode that steps a cursor without a seek, as OP_SeekScan does");

#define PREFIX_MAX 3
#define WHOLE_TREE 0

typedef void Observer(const char *hook, u32 tree, u64 key);
/* Null while the current call ignores reads, or writes. */
Observer *module_read_observer, *module_write_observer;

/* Whether `btree` has the service's tables, and not temporary tables or a statement's intermediate results. */
static int is_main(Btree *btree) { return btree == btree->db->aDb[0].pBt; }

static u64 mix(u64 hash, u64 word) {
  hash = (hash ^ word) * 0x9e3779b97f4a7c15;
  return hash ^ hash >> 32;
}

/* The hash of an empty prefix. */
static u64 seed(BtCursor *cursor) { return mix(0, cursor->pgnoRoot); }

/* Adds a text or blob to `hash`. One rule serves both `nocase` and `rtrim`: ignore the bit of the ASCII case, trailing
 * spaces, and all from the first NUL on. An application's own collation may call any two texts equal. */
static u64 mix_bytes(u64 hash, const char *bytes, int size, const CollSeq *collation) {
  u64 ignored_bits = 0;
  if (!sqlite3IsBinary(collation)) {
    if (collation->xCmp != nocaseCollatingFunc && collation->xCmp != rtrimCollFunc) return mix(hash, 1);
    ignored_bits = 0x2020202020202020;
    const char *nul = memchr(bytes, 0, size);
    if (nul) size = nul - bytes;
    while (size > 0 && bytes[size - 1] == ' ') size--;
  }
  /* A `zeroblob` in a register only counts its zeros. */
  while (size > 0 && bytes[size - 1] == 0) size--;
  for (; size >= 8; size -= 8, bytes += 8) {
    LOAD(u64, word, bytes);
    hash = mix(hash, word | ignored_bits);
  }
  u64 rest = 1;
  while (size > 0) rest = rest << 8 | (u8)bytes[--size];
  return mix(hash, rest | ignored_bits);
}

/* Adds a column to `hash`. Tests the types in the order of sqlite3VdbeRecordCompare, as a value may have several. */
static u64 mix_value(u64 hash, const Mem *value, const CollSeq *collation) {
  if (value->flags & (MEM_Int | MEM_IntReal)) return mix(hash, value->u.i);
  if (value->flags & MEM_Real) {
    i64 whole = sqlite3RealToI64(value->u.r);
    LOAD(u64, bits, &value->u.r);
    return mix(hash, (double)whole == value->u.r ? whole : bits);
  }
  if (value->flags & (MEM_Str | MEM_Blob)) return mix_bytes(hash, value->z, value->n, collation);
  return mix(hash, 0x8000000000000001); /* For null, a number that is unlikely in a table. */
}

/* The number of columns in the longest prefix that is reported for the index of `cursor`. */
static int prefix_max(BtCursor *cursor) { return MIN(PREFIX_MAX, cursor->pKeyInfo->nKeyField); }

/* Root pages stay far below 2^31. */
static u32 virtual_tree(VTable *table) { return table->nameHash | 1u << 31; }

static void read_tree(const char *hook, BtCursor *cursor) {
  if (module_read_observer && is_main(cursor->pBtree)) module_read_observer(hook, cursor->pgnoRoot, WHOLE_TREE);
}

static void read_row(const char *hook, BtCursor *cursor, int64_t rowid) {
  if (!module_read_observer || !is_main(cursor->pBtree)) return;
  module_read_observer(hook, cursor->pgnoRoot, mix(seed(cursor), rowid));
}

/* Reports a read of the index entries that begin with `count` given `values`. */
static void read_prefix(const char *hook, BtCursor *cursor, const Mem *values, int count) {
  if (!module_read_observer || !is_main(cursor->pBtree)) return;
  count = cursor->pKeyInfo ? MIN(count, prefix_max(cursor)) : 0;
  u64 key = seed(cursor);
  for (int i = 0; i < count; i++) key = mix_value(key, &values[i], cursor->pKeyInfo->aColl[i]);
  module_read_observer(hook, cursor->pgnoRoot, count > 0 ? key : WHOLE_TREE);
}

static void read_virtual(const char *hook, VTable *table) {
  if (!module_read_observer || !table->pMod->pModule->xUpdate) return;
  module_read_observer(hook, virtual_tree(table), WHOLE_TREE);
}

static void write_tree(const char *hook, Btree *btree, u32 root) {
  if (module_write_observer && is_main(btree)) module_write_observer(hook, root, WHOLE_TREE);
}

/* Reports each prefix of the index entry `record`. */
static SQLITE_NOINLINE void write_record(const char *hook, BtCursor *cursor, const void *record, int size) {
  Mem values[PREFIX_MAX];
  UnpackedRecord prefix = {.pKeyInfo = cursor->pKeyInfo, .aMem = values, .nField = prefix_max(cursor)};
  sqlite3VdbeRecordUnpack(size, record, &prefix);
  u64 key = seed(cursor);
  for (int i = 0; i < prefix.nField; i++) {
    key = mix_value(key, &values[i], cursor->pKeyInfo->aColl[i]);
    module_write_observer(hook, cursor->pgnoRoot, key);
  }
}

/* Reports an entry that is about to be inserted, or to overwrite the entry with the same key. */
static void write_new(const char *hook, BtCursor *cursor, const BtreePayload *entry, int flags) {
  if (!module_write_observer || !is_main(cursor->pBtree)) return;
  if (!cursor->pKeyInfo) module_write_observer(hook, cursor->pgnoRoot, mix(seed(cursor), entry->nKey));
  else if (flags & BTREE_PREFORMAT) write_tree(hook, cursor->pBtree, cursor->pgnoRoot); /* `entry` has no record. */
  else write_record(hook, cursor, entry->pKey, entry->nKey);
}

/* Reports the entry at `cursor`, which must be valid. */
static void write_current(const char *hook, BtCursor *cursor) {
  if (!module_write_observer || !is_main(cursor->pBtree)) return;
  if (!cursor->pKeyInfo) {
    module_write_observer(hook, cursor->pgnoRoot, mix(seed(cursor), sqlite3BtreeIntegerKey(cursor)));
    return;
  }
  Mem record;
  sqlite3VdbeMemInit(&record, cursor->pBtree->db, MEM_Null);
  int failed = sqlite3VdbeMemFromBtreeZeroOffset(cursor, sqlite3BtreePayloadSize(cursor), &record);
  if (failed) write_tree(hook, cursor->pBtree, cursor->pgnoRoot);
  else write_record(hook, cursor, record.z, record.n);
  sqlite3VdbeMemReleaseMalloc(&record);
}

static void write_virtual(const char *hook, VTable *table) {
  if (module_write_observer) module_write_observer(hook, virtual_tree(table), WHOLE_TREE);
}
