"""Books 200 seats while nodes die, hears of each once and in order, and watches how many are free."""

import sys
import threading

from hall import Hall, RefusedError

hall = Hall(sys.argv[1])
seats = [f"{row}-{place}" for row in range(1, 21) for place in range(1, 11)]
events = hall.events("seats")
heard: list[str] = []


def listen() -> None:
    """Hears of as many seats as there are."""
    for event, _ in events:
        heard.append(event["Changed"]["seat"])
        if len(heard) == len(seats):
            return


free: list[int] = []


def watch() -> None:
    """Watches until all seats are booked."""
    for left in hall.watch_free():
        free.append(left)
        if left == 1000 - len(seats):
            return


threads = [threading.Thread(target=target, daemon=True) for target in (listen, watch)]
for thread in threads:
    thread.start()
for seat in seats:
    booking = hall.book(seat, "ann")
    if booking["name"] != "ann":
        sys.exit(f"{seat} is {booking['name']}'s")
    print(seat, flush=True)
for thread in threads:
    thread.join(30)
if heard != seats:
    sys.exit(f"events came otherwise: {heard}")
if free[-1:] != [1000 - len(seats)] or free != sorted(set(free), reverse=True):
    sys.exit(f"a result is missing, came twice, or went back in time: {free}")
if len(hall.seats()) != len(seats):
    sys.exit("seats are missing")
if (10, "ann") not in [(place, name) for place, name in hall.rows()["20"]]:
    sys.exit(f"the seat 20-10 is missing: {hall.rows()}")
try:
    hall.book("1-1", "bob")
    sys.exit("not refused")
except RefusedError as refused:
    if refused.error != "taken":
        raise
print("all is well")
