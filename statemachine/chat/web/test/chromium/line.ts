// An HTTP proxy between a page and the node. Tests cut it, and hold, refuse or lose single calls.

import { once } from "node:events";
import { readdirSync, readFileSync } from "node:fs";
import { createServer, type IncomingMessage, request, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { extname } from "node:path";
import { buffer } from "node:stream/consumers";

import { fromBinary, toBinary } from "@bufbuild/protobuf";

import { ChatQuerySchema, ChatRequestSchema } from "../../src/generated/chat/v1/chat_pb";
import { ExecuteRequestSchema, QueryRequestSchema } from "../../src/generated/replicator/v1/client_pb";
import { hex } from "../../src/hex";

/** URL of a node that runs the chat with `registration=open`. */
export const NODE = process.env.CHAT_URL!;
/** A gRPC-Web frame begins with a flag and a length. */
const FRAME_HEADER_BYTES = 5;

/** A call that the line holds back. */
export interface HeldCall {
  /** Passes the call to the node. Returns a function that loses the response. Until then, the page waits. */
  execute(): Promise<() => void>;
  /** Passes the call without its action, so that the module refuses it. */
  refuse(): Promise<void>;
}

export class Line {
  url = "";
  /** The kind of each request that the page has sent, by its session and sequence number. */
  readonly #requests = new Map<string, string>();
  readonly #waiting = new Map<string, (call: HeldCall) => void>();
  #isCut = false;
  readonly #server = createServer((incoming, response) => void this.#serve(incoming, response).catch(() => response.destroy()));

  static async open() {
    const line = new Line();
    await once(line.#server.listen(0, "127.0.0.1"), "listening");
    line.url = `http://127.0.0.1:${(line.#server.address() as AddressInfo).port}/`;
    return line;
  }

  /** Holds the next request or query of a kind, such as `post`. */
  hold(kind: string) {
    return new Promise<HeldCall>((resolve) => this.#waiting.set(kind, resolve));
  }

  /** Counts the requests of a kind. Repetitions with the same sequence number count once, as they do for the nodes. */
  count(kind: string) {
    return [...this.#requests.values()].filter((other) => other === kind).length;
  }

  /** Fails all calls until `mend`. The page's files still load. */
  cut() {
    this.#isCut = true;
    this.#server.closeAllConnections();
  }

  mend() {
    this.#isCut = false;
  }

  close() {
    this.cut();
    this.#server.close();
  }

  async #serve(incoming: IncomingMessage, response: ServerResponse) {
    const body = await buffer(incoming);
    if (this.#isCut && incoming.method === "POST") return void response.destroy();
    if (serveAsset(incoming.url!, response)) return;
    const forward = async (body: Buffer) => {
      const outgoing = request(NODE + incoming.url, { method: incoming.method, headers: { ...incoming.headers, "content-length": body.length } });
      response.on("close", () => outgoing.destroy());
      outgoing.on("error", () => response.destroy());
      return (await once(outgoing.end(body), "response"))[0] as IncomingMessage;
    };
    const pass = async (body: Buffer) => {
      const answer = await forward(body);
      answer.on("error", () => response.destroy()).pipe(response.writeHead(answer.statusCode!, answer.headers));
    };
    const call = decode(incoming.url!, body);
    if (call?.id) this.#requests.set(call.id, call.kind);
    const take = call && this.#waiting.get(call.kind);
    if (!take) return pass(body);
    this.#waiting.delete(call.kind);
    const lose = () => void response.writeHead(502).end();
    take({ execute: () => forward(body).then(buffer).then(() => lose), refuse: () => pass(frame(call.withoutAction)) });
  }
}

function decode(path: string, body: Buffer) {
  const message = body.subarray(FRAME_HEADER_BYTES);
  if (path.endsWith("/Execute")) {
    const call = fromBinary(ExecuteRequestSchema, message);
    const withoutAction = toBinary(ExecuteRequestSchema, { ...call, request: new Uint8Array() });
    return { id: `${hex(call.sessionId)} ${call.sequence}`, kind: fromBinary(ChatRequestSchema, call.request).action.case!, withoutAction };
  }
  if (!path.endsWith("/Query")) return undefined;
  const call = fromBinary(QueryRequestSchema, message);
  return { kind: fromBinary(ChatQuerySchema, call.request).action.case!, withoutAction: toBinary(QueryRequestSchema, { ...call, request: new Uint8Array() }) };
}

function frame(message: Uint8Array) {
  const header = Buffer.alloc(FRAME_HEADER_BYTES);
  header.writeUInt32BE(message.length, 1);
  return Buffer.concat([header, message]);
}

/** If `CHAT_PAGE` names a folder with a build of the page, serves its script and its style sheet instead of the module's. */
function serveAsset(path: string, response: ServerResponse) {
  if (!process.env.CHAT_PAGE || !path.startsWith("/assets/")) return false;
  const folder = `${process.env.CHAT_PAGE}/assets`;
  const name = readdirSync(folder).find((name) => extname(name) === extname(path));
  response.writeHead(200, { "content-type": path.endsWith(".css") ? "text/css" : "text/javascript" }).end(readFileSync(`${folder}/${name}`));
  return true;
}
