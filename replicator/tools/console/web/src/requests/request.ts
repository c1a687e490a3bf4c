// What the log knows of a request.

import { parse } from "../api";
import { bytes } from "../view/units";
import { inWords } from "../view/words";

export interface LoggedRequest {
  log_index: number;
  epoch: number;
  time_us: number;
  user: string | null;
  account: string | null;
  timer: boolean;
  /** Whether this is another server's answer to a request of the module. */
  fetch: boolean;
  fuel: number;
  fuel_limit: number;
  outcome: string;
  method?: string;
  arguments?: unknown;
  /** The request of a module without typed methods. */
  request?: string;
  request_hex?: string;
  answer?: unknown;
  answer_hex?: string;
  /** What subscribers got because of the request. */
  events: PushedEvent[];
}

/** The content of an event, as text or in hexadecimal digits. */
export interface PushedEvent {
  payload?: string;
  payload_hex?: string;
}

/** The user's name, without the part that names its source. */
export const callerOf = ({ account, user, timer, fetch }: LoggedRequest) => (timer ? "a timer" : fetch ? "the module" : account ?? user ?? "anybody").replace(/^account:|^.*#/, "");

export const requestText = ({ method, arguments: given, request, request_hex }: LoggedRequest) =>
  method === undefined ? readable(request, request_hex) : `${method.replace(/^\$/, "")}${inWords(given) && ` (${inWords(given)})`}`;

export const answerText = ({ outcome, answer, answer_hex }: LoggedRequest) => {
  // An answer that the module has described comes with its bytes too.
  const isRaw = answer === undefined || typeof answer === "string";
  const text = isRaw ? readable(answer, answer_hex) : inWords(answer);
  return outcome === "ok" ? text || "ok" : `${outcome}: ${text}`;
};

export function eventText({ payload, payload_hex }: PushedEvent) {
  try {
    return inWords(parse(payload ?? ""));
  } catch {
    return readable(payload, payload_hex);
  }
}

/** Binary data of more bytes has a picture or the like, in which letters are mere chance. */
const WORDS_BYTES_MAX = 512;

/** Returns a text, or the parts that people can read of binary data. `hex` are its bytes if it isn't text at all. */
function readable(text: string | undefined, hex = "") {
  const isBinary = text === undefined || /[^\P{Cc}\s]/u.test(text);
  if (!isBinary) return text;
  const size = text === undefined ? hex.length / 2 : new TextEncoder().encode(text).length;
  const binary = `${bytes(size)} of binary data`;
  if (size === 0 || size > WORDS_BYTES_MAX) return size === 0 ? "" : binary;
  const content = text ?? new TextDecoder().decode(Uint8Array.from(hex.match(/../g) ?? [], (digits) => parseInt(digits, 16)));
  const words = content.match(/[\p{L}\p{N}\p{P}\p{Emoji} ]{4,}/gu)?.map((word) => word.trim());
  return words?.filter(Boolean).join(" · ") || binary;
}
