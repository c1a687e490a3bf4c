"""Decrypts the base in a store by docs/formats.md alone, with OpenSSL: decrypt.py STORE KEY_FILE SNAPSHOT."""

import hashlib
import sys
from pathlib import Path

from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

store, key_file, snapshot = map(Path, sys.argv[1:])
(path,) = store.glob("*/base/*-1-of-1")
name, stored = str(path.relative_to(store)).encode(), path.read_bytes()
assert stored[:9] == b"RPLBKUP\x01\x01"
assert hashlib.sha256(name + stored[:-32]).digest() == stored[-32:]
secret = bytes.fromhex(key_file.read_text())
key = HKDF(SHA256(), 32, stored[9:41], b"replicator backup").derive(secret)
snapshot.write_bytes(ChaCha20Poly1305(key).decrypt(bytes(12), stored[41:-32], name))
