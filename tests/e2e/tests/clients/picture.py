"""Sends bytes to the service `album`, and checks each way by which they come back."""

import sys

from album import Album, RefusedError

album = Album(sys.argv[1])
events = album.events("uploads")
small = bytes([251, 255])
album.upload([251, 255])
assert next(events)[0] == {"Uploaded": {"head": small}}

try:
    album.upload(bytearray([255]))
    sys.exit("it wasn't refused")
except RefusedError as refused:
    assert refused.error == {"picture": b"\xff"}, refused

page = {
    "cover": small,
    "photos": [small, b""],
    "stamps": {"first": small},
    "notes": [{"kind": "text", "data": "AAAA"}, {"kind": "file", "data": small}],
    "labels": ["AAAA", small],
}
assert album.echo(page) == page, album.echo(page)

picture = bytes(at * 7 % 256 for at in range(700_000))
album.upload(picture)
assert album.picture() == picture
assert next(album.watch_picture()) == picture
