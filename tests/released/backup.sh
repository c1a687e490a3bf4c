# shellcheck shell=bash
# The encrypted continuous backup of an archive, in $dir/store.
: "${dir:?}"
export REPLICATOR_BACKUP_KEY_FILE=$dir/backup.key

hex() { od -An -v -tx1 "$@" | tr -d ' \n'; }

# Decrypts the content of each object in place, or encrypts it again: with a stream cipher, both are the same operation.
# Ciphertext can't be compressed, and would take 8 MB of the archive. Heads, tags and checksums stay as the release
# wrote them, so a store passes `backup verify` only if it has all its original bytes again. docs/formats.md has the
# layout of an object.
toggle_encryption() {
  local object key head_bytes=41 tail_bytes=48
  for object in "$dir"/store/*/*/*; do
    [ "$(hex -j 8 -N 1 "$object")" = 01 ] || fail "$object doesn't belong to an encrypted store"
    key=$(openssl kdf -keylen 32 -kdfopt digest:SHA256 -kdfopt "hexkey:$(<"$REPLICATOR_BACKUP_KEY_FILE")" \
      -kdfopt "hexsalt:$(hex -j 9 -N 32 "$object")" -kdfopt 'info:replicator backup' HKDF)
    {
      head -c $head_bytes "$object"
      # OpenSSL's IV is the number of the first block, which is 1 in RFC 8439, and the nonce.
      tail -c +$((head_bytes + 1)) "$object" | head -c -$tail_bytes |
        openssl enc -chacha20 -K "${key//:/}" -iv 01000000000000000000000000000000
      tail -c $tail_bytes "$object"
    } >"$dir/object"
    mv "$dir/object" "$object"
  done
}
