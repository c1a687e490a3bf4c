"""Serves moto's S3 at HOST:PORT, with the bucket `backups`, which has Object Lock with a default retention.

Reads commands from standard input, and prints a line after the start and after each command:
  archive    moves the oldest base to GLACIER, as a lifecycle rule would
  thaw       restores the oldest base from GLACIER
  accept ID  refuses all access keys but this one from now on
"""

import sys
import threading

from moto.core import DEFAULT_ACCOUNT_ID
from moto.s3.models import s3_backends
from moto.server import create_backend_app
from werkzeug import Response
from werkzeug.serving import make_server

s3 = create_backend_app("s3")
accepted_key = "testkey"


def serve(request, respond):
    if f"Credential={accepted_key}/" in request.get("HTTP_AUTHORIZATION", ""):
        return s3(request, respond)
    return Response("<Error><Code>InvalidAccessKeyId</Code></Error>", 403)(request, respond)


def call(method, path, body="", headers=None, status=200):
    # moto checks no signature, but hides objects from anonymous requests.
    headers = {"Authorization": "test", **(headers or {})}
    response = s3.test_client().open(f"/backups{path}", method=method, data=body, headers=headers)
    assert response.status_code == status, (response.status, response.text)


def oldest_base():
    objects = s3_backends[DEFAULT_ACCOUNT_ID]["aws"].get_bucket("backups").keys
    return objects[min(name for name in objects if "/base/" in name)]


call("PUT", "", headers={"x-amz-bucket-object-lock-enabled": "true"})
call(
    "PUT",
    "?object-lock",
    "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    "<Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>",
)
# The tests rely on this refusal.
call("PUT", "/without-checksum", "x", status=400)

host, port = sys.argv[1].split(":")
threading.Thread(target=make_server(host, int(port), serve, threaded=True).serve_forever, daemon=True).start()
print("ready", flush=True)
for line in sys.stdin:
    match line.split():
        case ["archive"]:
            oldest_base().set_storage_class("GLACIER")
        case ["thaw"]:
            call("POST", f"/{oldest_base().name}?restore", "<RestoreRequest><Days>1</Days></RestoreRequest>", status=202)
        case ["accept", key]:
            accepted_key = key
        case _:
            sys.exit(f"unknown command: {line}")
    print("done", flush=True)
