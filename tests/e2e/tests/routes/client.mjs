// Sends HTTP requests exactly as given: `fetch` would normalise paths, and join repeated headers.

import { execFile } from "node:child_process";
import http from "node:http";
import { promisify } from "node:util";

/** Returns the status, the headers, and the body as bytes and as text. A header's value may be a list. */
export async function send(url, method, path, { headers = {}, json, form, body } = {}) {
  const [own, encoded] = [{}, form && new Response(form)];
  if (json !== undefined) [own["content-type"], body] = ["application/json", JSON.stringify(json)];
  if (form)
    [own["content-type"], body] = [encoded.headers.get("content-type"), Buffer.from(await encoded.arrayBuffer())];
  if (body !== undefined) own["content-length"] = Buffer.byteLength(body);
  const response = await new Promise((resolve, reject) =>
    http
      .request(url, { method, path, headers: { ...own, ...headers } }, resolve)
      .on("error", reject)
      .end(body),
  );
  const bytes = Buffer.concat(await response.toArray());
  return { status: response.statusCode, headers: response.headers, bytes, text: bytes.toString() };
}

/** Returns a function that runs the command line `program` against `addresses`, and returns its output in JSON. */
export function commandLine(program, addresses) {
  const flags = ["-o", "json", "--endpoints", addresses.join()];
  return async (...words) => (await promisify(execFile)(program, [...words, ...flags], { maxBuffer: 1e8 })).stdout;
}

/** Signs a user up, and returns the header with a token. */
export async function join(url, name) {
  const json = { name, password: `correct-horse-of-${name}` };
  await send(url, "POST", "/api/users", { json });
  return { authorization: `Bearer ${JSON.parse((await send(url, "POST", "/api/login", { json })).text).token}` };
}
