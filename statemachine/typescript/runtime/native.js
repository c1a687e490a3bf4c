// The functions of the engine that the globals use. natives.rs, web.rs and dates.rs in src implement them.

/**
 * @typedef {object} Native
 * @property {(line: string) => void} log Writes a line to the log of every node.
 * @property {(line: string) => void} logOnce Acts as `log`, unless the line was logged already. See src/lacks.rs.
 * @property {(count: number) => Uint8Array} randomBytes Unpredictable bytes. Throws in queries and during the build.
 * @property {(text: string) => Uint8Array} encodeUtf8 A lone surrogate becomes U+FFFD.
 * @property {(bytes: Uint8Array, isFatal: boolean) => string} decodeUtf8 Keeps a byte order mark.
 * @property {(contentType: string, body: Uint8Array) => [string, string | null, string | null, Uint8Array][]}
 *   parseMultipart Returns the name, file name, type and content of each part. See src/routes.rs.
 * @property {(url: string, base?: string) => UrlParts | null} parseUrl Null if the URL is invalid.
 * @property {(href: string, part: string, value: string) => UrlParts} changeUrl Acts as a setter of `URL`.
 * @property {(text: unknown) => number} parseDate Acts as `Date.parse` of Node.js.
 * @property {(original: DateConstructor, toPrimitive: (object: object) => unknown) => DateConstructor} wrapDate Returns
 *   a constructor without properties, which acts as `original` but reads texts with `parseDate`.
 * @property {(zone: string, ms: number) => number} zoneOffset By how many seconds a zone is ahead of UTC at a time.
 */

/**
 * @typedef {Record<"href" | "origin" | "protocol" | "username" | "password" | "host" | "hostname" | "port"
 *   | "pathname" | "search" | "hash", string>} UrlParts
 */

/** @type {Native} */
export const native = Reflect.get(globalThis, "$native");
