// Converts the HTTP messages of fetches and webhooks from and to their forms in docs/reference/guest-abi.md.

import { t } from "replicator";

/** @import { Content, Message } from "replicator/test" */

/**
 * Returns the headers and the bytes of what a test sends.
 * @param {Content} content
 */
export function encodeContent({ headers = {}, json, form, body = "" }) {
  /** @type {Record<string, string>} */
  const all = {};
  if (json !== undefined) [all["content-type"], body] = ["application/json", t.json.stringify(json)];
  if (form) [all["content-type"], body] = ["application/x-www-form-urlencoded", String(new URLSearchParams(form))];
  for (const [name, value] of Object.entries(headers)) all[name.toLowerCase()] = value;
  return { headers: Object.entries(all), bytes: typeof body === "string" ? new TextEncoder().encode(body) : body };
}

/** @type {(headers: string[][], bytes: Uint8Array) => Message} */
export function message(headers, bytes) {
  const text = () => new TextDecoder().decode(bytes);
  const named = Object.fromEntries(headers.map(([name, value]) => [name.toLowerCase(), value]));
  return { headers: named, bytes: () => bytes, text, json: () => t.json.parse(text()) };
}

/**
 * Reads a fetch: lines `name: value`, an empty line, and the body.
 * @param {number[]} request
 */
export function decodeFetch(request) {
  const end = request.findIndex((byte, at) => byte === 10 && request[at + 1] === 10);
  const lines = new TextDecoder().decode(Uint8Array.from(request.slice(0, end))).split("\n");
  const fields = lines.map((line) => /^(.+?): ?(.*)$/s.exec(line)?.slice(1) ?? [line, ""]);
  const { ":method": method = "GET", ":url": url, ":error": error } = Object.fromEntries(fields);
  if (error) throw new Error(`a request of the service can't be sent: ${error}`);
  const headers = fields.filter(([name]) => !name.startsWith(":"));
  return { method, url, ...message(headers, Uint8Array.from(request.slice(end + 2))) };
}

/** @type {(fields: string[][], body?: Uint8Array) => number[]} */
export function encodeAnswer(fields, body = new Uint8Array()) {
  const head = fields.map(([name, value]) => `${name}: ${value.replaceAll("\n", " ")}\n`).join("");
  return [...new TextEncoder().encode(`${head}\n`), ...body];
}
