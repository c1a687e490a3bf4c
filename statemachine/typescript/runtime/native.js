// The functions of the engine that the globals use. src/natives.rs implements them.

/**
 * @typedef {object} Native
 * @property {(line: string) => void} log Writes a line to the log of every node.
 * @property {(count: number) => Uint8Array} randomBytes Unpredictable bytes. Throws in queries and during the build.
 * @property {(text: string) => Uint8Array} encodeUtf8 A lone surrogate becomes U+FFFD.
 * @property {(bytes: Uint8Array, isFatal: boolean) => string} decodeUtf8 Keeps a byte order mark.
 * @property {(name: string, bytes: Uint8Array) => Uint8Array} digest SHA-256, SHA-384 or SHA-512.
 * @property {(url: string, base?: string) => UrlParts | null} parseUrl Null if the URL is invalid.
 * @property {(href: string, part: string, value: string) => UrlParts} changeUrl Acts as a setter of `URL`.
 */

/**
 * @typedef {Record<"href" | "origin" | "protocol" | "username" | "password" | "host" | "hostname" | "port"
 *   | "pathname" | "search" | "hash", string>} UrlParts
 */

/** @type {Native} */
export const native = Reflect.get(globalThis, "$native");
