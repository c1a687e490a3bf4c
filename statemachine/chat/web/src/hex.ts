// Bytes as text, for the browser's storage.

import { bytesToHex as hex, hexToBytes as fromHex } from "@noble/hashes/utils.js";

export { fromHex, hex };

/** Returns a random name. Pages that were loaded over http: from another machine have no `crypto.randomUUID`. */
export const randomName = () => hex(crypto.getRandomValues(new Uint8Array(8)));
