/* SQLite as a module uses it. `build.sh` compiles this file; `src/sql` supplies memory, files, time and randomness. */

#define SQLITE_OS_OTHER 1
#define SQLITE_THREADSAFE 0
#define SQLITE_ZERO_MALLOC 1
#define SQLITE_DEFAULT_MEMSTATUS 0
#define SQLITE_BYTEORDER 1234
#define SQLITE_MAX_MMAP_SIZE 0x100000000LL
/* Otherwise each page cache, also that of a small `distinct` or `in`, begins by allocating and writing 20 pages. */
#define SQLITE_DEFAULT_PCACHE_INITSZ 0

#define SQLITE_OMIT_AUTOINIT 1
#define SQLITE_OMIT_DEPRECATED 1
#define SQLITE_OMIT_DESERIALIZE 1
#define SQLITE_OMIT_LOAD_EXTENSION 1
#define SQLITE_OMIT_SHARED_CACHE 1
#define SQLITE_OMIT_WAL 1

#define SQLITE_ENABLE_FTS5 1
#define SQLITE_ENABLE_MATH_FUNCTIONS 1
#define SQLITE_ENABLE_RTREE 1
#define SQLITE_SOUNDEX 1

#include <stdint.h>
#include <string.h>
#include <time.h>

/* The instructions `memory.copy` and `memory.fill` are calls into the host, which take longer than a short copy. Most
 * of SQLite's copies are short, so these functions do them by loads and stores, which may overlap. */
#define LOAD(type, name, from) type name; __builtin_memcpy(&name, from, sizeof name)
#define STORE(to, name) __builtin_memcpy(to, &name, sizeof name)
#define MOVE_ENDS(type) { \
    LOAD(type, first, from); LOAD(type, last, from + n - sizeof last); \
    STORE(to, first); STORE(to + n - sizeof last, last); \
  }

__attribute__((noinline)) static void *move_bytes(void *target, const void *source, size_t n) {
  char *to = target;
  const char *from = source;
  if (n > 32) {
    __builtin_memmove(to, from, n);
  } else if (n > 16) {
    LOAD(uint64_t, second, from + 8);
    LOAD(uint64_t, third, from + n - 16);
    MOVE_ENDS(uint64_t)
    STORE(to + 8, second);
    STORE(to + n - 16, third);
  } else if (n >= 8) MOVE_ENDS(uint64_t)
  else if (n >= 4) MOVE_ENDS(uint32_t)
  else if (n >= 2) MOVE_ENDS(uint16_t)
  else if (n == 1) *to = *from;
  return target;
}

static int compare_bytes(const void *left, const void *right, size_t n) {
  const unsigned char *a = left, *b = right;
  for (; n >= 8; n -= 8, a += 8, b += 8) {
    LOAD(uint64_t, x, a);
    LOAD(uint64_t, y, b);
    if (x != y) break;
  }
  for (; n > 0; n--, a++, b++) {
    if (*a != *b) return *a - *b;
  }
  return 0;
}

#define memcpy(to, from, n) (__builtin_constant_p(n) ? __builtin_memcpy(to, from, n) : move_bytes(to, from, n))
#define memmove(to, from, n) move_bytes(to, from, n)
#define memcmp(left, right, n) compare_bytes(left, right, n)
/* Never called: `src/sql` installs a replacement. */
#define localtime(time) ((struct tm *)0)

#ifdef SQLITE_DEBUG
/* SQLite's assertions come with traces, which a module can't print. */
#include <stdio.h>
#undef stdout
#undef stderr
#define stdout ((FILE *)0)
#define stderr ((FILE *)0)
#define printf(...) ((void)0)
#define fprintf(...) ((void)0)
#define fflush(file) ((void)0)
#define fwrite(...) ((void)0)
/* tests/modules/judge defines this function. */
_Noreturn void module_assertion_failed(const char *condition, const char *file, int line, const char *function);
#define __assert_fail module_assertion_failed
#endif

#include "keys.h"
#include "in_place.c"
#include "keys.c"

int sqlite3_os_init(void) { return SQLITE_OK; }
int sqlite3_os_end(void) { return SQLITE_OK; }
