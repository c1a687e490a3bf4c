// gRPC-Web clients of the nodes, and their errors.

import { BinaryReader } from "@bufbuild/protobuf/wire";
import { type Client, Code, ConnectError, createClient } from "@connectrpc/connect";
import { createGrpcWebTransport } from "@connectrpc/connect-web";

import { ReplicatorService } from "../generated/replicator/v1/client_pb";
import { fetchPatiently } from "./fetch";

export type Node = Client<typeof ReplicatorService>;

const clients = new Map<string, Node>();

/** Returns the client of the node at a URL such as `http://10.0.0.1:7101`. */
export function nodeAt(address: string): Node {
  let client = clients.get(address);
  if (!client) {
    client = createClient(ReplicatorService, createGrpcWebTransport({ baseUrl: address, fetch: fetchPatiently }));
    clients.set(address, client);
  }
  return client;
}

/** Returns a client for calls while the page is closing. The browser still sends them (`keepalive`). */
export function keepaliveClient(address: string): Node {
  const send: typeof fetch = (input, init) => fetch(input, { ...init, keepalive: true });
  return createClient(ReplicatorService, createGrpcWebTransport({ baseUrl: address, fetch: send }));
}

/** Errors for which a retry is useless, also at another node. See ErrorReason in client.proto. */
const FINAL = new Set([
  "MODULE_TRAPPED",
  "SESSION_EXPIRED",
  "SEQUENCE_GAP",
  "SEQUENCE_STALE",
  "SEQUENCE_REUSED",
  "INVALID_REQUEST",
  "REQUEST_TOO_LARGE",
  "LINEAGE_MISMATCH",
  "CURSOR_EXPIRED",
]);

/** Why the nodes refuse a caller without a certificate, and what the cluster's operator can do. */
const NOT_PUBLIC =
  "This chat is open only to people with a certificate. Whoever runs it can let everybody in: " +
  "add “public = true” to the configuration of each node, and restart the nodes one after the other.";

/** A call has failed: a node has returned an error, or no node has responded. */
export class CallError extends Error {
  constructor(
    /** The `reason` of the node's ErrorInfo. Empty if no node has responded. */
    readonly reason: string,
    message: string,
    /** Whether the node doesn't admit this page. Other nodes may. */
    readonly isRefusal = false,
  ) {
    super(message);
  }

  static of(error: unknown): CallError {
    if (error instanceof CallError) return error;
    const { code, details, rawMessage } = ConnectError.from(error);
    const message = code === Code.Unauthenticated ? NOT_PUBLIC : rawMessage;
    const isRefusal = code === Code.Unauthenticated || code === Code.PermissionDenied;
    return new CallError(details.map(reasonOf).find(Boolean) ?? "", message, isRefusal);
  }

  /** Whether another attempt, perhaps at another node, may succeed. */
  get isTemporary() {
    return !this.isRefusal && !FINAL.has(this.reason);
  }

  /** Whether the request itself is at fault: it had no effect, and would fail again. */
  get isRejection() {
    return ["MODULE_TRAPPED", "INVALID_REQUEST", "REQUEST_TOO_LARGE"].includes(this.reason);
  }

  /** Whether the session no longer exists. */
  get endsSession() {
    return this.reason === "SESSION_EXPIRED" || this.reason === "LINEAGE_MISMATCH";
  }
}

/** Returns the field `reason` of a google.rpc.ErrorInfo, which is the first one. */
function reasonOf(detail: ConnectError["details"][number]): string | undefined {
  if (!("type" in detail) || detail.type !== "google.rpc.ErrorInfo") return undefined;
  const reader = new BinaryReader(detail.value);
  return reader.len > 0 && reader.tag()[0] === 1 ? reader.string() : undefined;
}
