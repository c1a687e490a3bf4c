"""Calls a scripted node for several seats, and prints what the client makes of each answer.

Arguments: the node, seats to call for at once, seats to call for one after the other, and one for a deadline of a second.
"""

import sys
from concurrent.futures import ThreadPoolExecutor

from hall import Hall, RefusedError, UnansweredError

address, slow, others, endless = sys.argv[1:]
hall = Hall(address)


def outcome(seat: str, hall: Hall = hall) -> str:
    """Returns the name of whoever has the seat, or the error."""
    try:
        return f"{seat}: {hall.book(seat, 'ann')['name']}"
    except RefusedError:
        return f"{seat}: refused"
    except UnansweredError:
        return f"{seat}: unanswered"
    except ValueError as error:
        return f"{seat}: {error}"


with ThreadPoolExecutor(16) as threads:
    print(*threads.map(outcome, slow.split(",")), sep="\n")
print(*map(outcome, others.split(",")), sep="\n")
print(outcome(endless, Hall(address, deadline=1)))
