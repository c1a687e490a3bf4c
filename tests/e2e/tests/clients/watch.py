"""Prints how many seats are free, now and after each change."""

import sys

from hall import Hall

for free in Hall(sys.argv[1]).watch_free():
    print(free, flush=True)
