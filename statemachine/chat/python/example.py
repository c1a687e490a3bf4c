"""Logs in to the chat, sends a message, and waits for one: example.py ADDRESS NAME RECIPIENT TEXT."""

import getpass
import hashlib
import os
import re
import sys
from unicodedata import category, normalize

import grpc
from chat.v1 import chat_pb2 as chat
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id
from replicator.v1 import client_pb2 as api
from replicator.v1.client_pb2_grpc import ReplicatorServiceStub

if len(sys.argv) != 5:
    sys.exit(__doc__)
address, name, recipient, text = sys.argv[1:]
password = os.environ.get("CHAT_PASSWORD", "").rstrip("\r\n") or getpass.getpass()

# The steps of "From a password to a key" in chat.proto.
name = re.sub("[\ufeff\ufe0e\ufe0f]", "", name)
name = normalize("NFC", re.sub("[\uff01-\uff9f]", lambda wide: normalize("NFKD", wide[0]), name))
password = normalize("NFC", "".join(" " if category(c) == "Zs" else c for c in password.lstrip("\ufeff")))
salt = hashlib.sha256(b"chat.v1 account\0" + name.encode()).digest()[:16]
argon2id = Argon2id(salt=salt, length=32, iterations=2, lanes=1, memory_cost=19456)
key = Ed25519PrivateKey.from_private_bytes(argon2id.derive(password.encode()))

node = ReplicatorServiceStub(grpc.insecure_channel(address))
try:
    session = node.OpenSession(api.OpenSessionRequest(ttl_ms=3_600_000))
except grpc.RpcError as error:
    sys.exit(f"can't open a session at {address}: {error.details()}")


def execute(sequence: int, request: chat.ChatRequest) -> api.ExecuteResponse:
    call = api.ExecuteRequest(session_id=session.session_id, sequence=sequence, acked_below=sequence)
    call.request = request.SerializeToString()
    outcome = node.Execute(call)
    if (answer := chat.ChatResponse.FromString(outcome.response)).HasField("error"):
        sys.exit(f"{chat.ChatErrorCode.Name(answer.error.code)}: {answer.error.message}")
    return outcome


try:
    signature = key.sign(b"chat.v1 login\0" + session.session_id + name.encode())
    login = execute(1, chat.ChatRequest(login=chat.Login(account=name, signature=signature)))
    execute(2, chat.ChatRequest(send=chat.Send(to=recipient, text=text)))
    print(f"sent to {recipient}; waiting for a message", flush=True)
    since_login = api.Cursor(lineage=session.lineage, log_index=login.log_index)
    for item in node.Subscribe(api.SubscribeRequest(session_id=session.session_id, after=since_login)):
        if (event := chat.ChatPush.FromString(item.push.payload)).HasField("message"):
            print(f"{getattr(event.message, 'from')}: {event.message.text}")  # `from` is a keyword of Python.
            break
finally:
    node.CloseSession(api.CloseSessionRequest(session_id=session.session_id))
