/* SQLite, with a pager that changes the file's pages in place. src/sql/storage/in_place.rs is the other half.
 *
 * SQLite copies each page that it writes three times: into its cache, into its journal, and back to the file. In a
 * module the file is memory, and the host undoes a failed request, so none of that is needed:
 *
 * 1. A page in the cache points into the file. Only the first page and newly allocated ones have buffers of their own.
 * 2. A request journals a page only while SQLite may have to undo one statement.
 * 3. If a commit would only tidy up, the transaction stays open for the next request.
 *
 * No public interface allows 1, as the B-tree gives cached pages other numbers. So this file uses private functions.
 * in_place.patch makes SQLite call it, and `make judge` tests both with SQLite's own assertions. */

struct PgHdr;
static int is_in_place(struct PgHdr *page);
static int read_in_place(struct PgHdr *page);
static int journal_if_needed(struct PgHdr *page);

#include "sqlite3.c"

_Static_assert(SQLITE_VERSION_NUMBER == 3055000,
               "check this file against the new pager.c and btree.c, above all the callers of sqlite3PcacheMove");

/* Whether the host undoes the current call if SQLite rolls its transaction back. */
int module_skips_journal;

static BtShared *btree_of(Pager *pager) { return pager->pBusyHandlerArg; }

/* Whether a cached page points into the file. */
static int is_in_place(PgHdr *page) { return page->pData != page->pPage->pBuf; }

static i64 offset_of(PgHdr *page) { return (page->pgno - 1) * page->pPager->pageSize; }

/* Loads a page into a new entry of the cache. An entry that is used again gets its own buffer back first. */
static int read_in_place(PgHdr *page) {
  Pager *pager = page->pPager;
  void *address = 0;
  /* `auto_vacuum` moves pages by giving them other numbers. */
  if (page->pgno > 1 && USEFETCH(pager) && !pager->tempFile && !btree_of(pager)->autoVacuum) {
    sqlite3OsFetch(pager->fd, offset_of(page), pager->pageSize, &address);
  }
  if (!address) return readDbPage(page);
  page->pData = address;
  return SQLITE_OK;
}

/* A statement that may fail after a part of its changes opens a savepoint. A skipped page counts as journaled, so
 * SQLite saves it for such a statement only in the statement's journal. A later copy in this one would take priority. */
static int journal_if_needed(PgHdr *page) {
  Pager *pager = page->pPager;
  int is_skipped = module_skips_journal && pager->nSavepoint == 0 && !btree_of(pager)->db->autoCommit;
  return is_skipped ? sqlite3BitvecSet(pager->pInJournal, page->pgno) : pagerAddPageToRollbackJournal(page);
}

/* Puts the changes of the open transaction into the file, unless they need a commit. Returns whether it has done so.
 * The transaction is then like a new one: neither a commit nor a rollback would change a row. */
int module_flush(sqlite3 *db) {
  BtShared *btree = db->aDb[0].pBt->pBt;
  Pager *pager = btree->pPager;
  /* A commit checks deferred constraints, lets virtual tables write their buffers, and ends what statements left. */
  if (db->nDeferredCons || db->nDeferredImmCons || (db->flags & (SQLITE_DeferFKs | SQLITE_CorruptRdOnly))) return 0;
  if (db->nVTrans || db->nSavepoint || db->nVdbeActive || (db->mDbFlags & DBFLAG_SchemaChange)) return 0;
  if (pager->eState != PAGER_WRITER_CACHEMOD) return 0;
  /* A rollback would play the journals back. */
  if (pager->journalOff > JOURNAL_HDR_SZ(pager) || pager->nSubRec) return 0;
  /* The first page changes whenever another one is allocated or freed. */
  if (btree->pPage1->pDbPage->flags & PGHDR_DIRTY) return 0;
  for (PgHdr *page; (page = pager->pPCache->pDirty); sqlite3PcacheMakeClean(page)) {
    if (!is_in_place(page) && sqlite3OsWrite(pager->fd, page->pData, pager->pageSize, offset_of(page))) return 0;
  }
  Bitvec *no_pages = sqlite3BitvecCreate(pager->dbSize);
  if (!no_pages) return 0;
  sqlite3BitvecDestroy(pager->pInJournal);
  pager->pInJournal = no_pages;
  return 1;
}
