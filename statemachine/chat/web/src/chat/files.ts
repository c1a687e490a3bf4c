// Downloads files that were sent with messages, and caches them.

import type { Client } from "./client";

/** Maximum size of the cache, in bytes. If it is exceeded, the cache is cleared. */
const CACHE_BYTES_MAX = 64 << 20;

/** The files by lineage and message id. A restored cluster uses ids again. */
const cache = new Map<string, Promise<Blob>>();
let cacheBytes = 0;

/** Returns the file of a message from the cache, or downloads it. */
export function readFile(client: Client, messageId: bigint, type: string): Promise<Blob> {
  const key = `${client.session.lineage} ${messageId}`;
  let file = cache.get(key);
  if (!file) {
    file = download(client, messageId, type);
    cache.set(key, file);
    file.then(countBytes, () => cache.delete(key));
  }
  return file;
}

async function download(client: Client, messageId: bigint, type: string) {
  const parts: BlobPart[] = [];
  for (let offset = 0n; ; ) {
    const { data, bytes } = await client.query({ case: "readFile", value: { messageId, offset } }, "fileData");
    parts.push(data as Uint8Array<ArrayBuffer>);
    offset += BigInt(data.length);
    if (offset >= bytes || data.length === 0) return new Blob(parts, { type });
  }
}

function countBytes({ size }: Blob) {
  cacheBytes += size;
  if (cacheBytes < CACHE_BYTES_MAX) return;
  cache.clear();
  cacheBytes = 0;
}
