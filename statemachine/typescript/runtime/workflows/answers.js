// Reads the answers to the requests of a run, and tells what they mean.

import { native } from "./native.js";
import { pack } from "./values.js";

/**
 * @typedef {{status?: number, error?: string, mayHaveArrived: boolean, headers: string, body: string |
 *   Uint8Array}} Answer
 */
/** @typedef {{answer: Answer, isRepeated: boolean, key: string | null}} Received `key` is the cluster's default. */

/** Whether a request that changes something may have done so. @type {(answer: Answer) => boolean} */
export const hadEffect = ({ status, mayHaveArrived }) => (status ? status < 400 || status >= 500 : mayHaveArrived);

/** @type {(answer: Answer) => boolean} */
export const isFailure = (answer) => (answer.status ?? 400) >= 400 && !isWithdrawn(answer);

/** Whether a request has failed without any effect. @type {(answer: Answer, isRead: boolean) => boolean} */
export const isHarmlessFailure = (answer, isRead) =>
  isFailure(answer) && (isRead || !hadEffect(answer)) && !answer.error?.startsWith("an operator");

/**
 * Whether the server certainly hasn't executed a request. Other errors from 400 on may follow a part of the work.
 * @type {(answer: Answer) => boolean}
 */
export const isTurnedAway = ({ status, mayHaveArrived }) =>
  status ? [401, 403, 408, 425, 429].includes(status) : !mayHaveArrived;

/** Whether the cluster has dropped a request after `native.withdraw`. @type {(answer: Answer) => boolean} */
export const isWithdrawn = ({ error, mayHaveArrived }) => !mayHaveArrived && error?.split(";", 1)[0] === "withdrawn";

/**
 * Whether the server may still act on a request, or may have acted.
 * @type {(answer: Answer, isRepeated: boolean) => boolean}
 */
export function leavesDoubt({ status, error, mayHaveArrived, body }, isRepeated) {
  if (!status) return mayHaveArrived && !error?.startsWith("an operator");
  // Stripe and Resend answer so while they work on the first copy.
  if (status === 409) return /idempotency_key_in_use|concurrent_idempotent/.test(`${body}`);
  return status >= 500 ? status !== 501 && status !== 505 : status === 429 || (status === 408 && isRepeated);
}

/** Reads the answer of the running timer, if it has one. @type {(isRepeated: boolean) => Received | undefined} */
export function readAnswer(isRepeated) {
  const bytes = native.answerBytes();
  let end = bytes.indexOf(10);
  while (end >= 0 && bytes[end + 1] !== 10) end = bytes.indexOf(10, end + 1);
  if (end < 0) return undefined;
  // The node's own fields, such as `:status`, come first.
  let headers = native.decodeUtf8(bytes.subarray(0, end + 1), false);
  /** @type {Record<string, string | undefined>} */
  const own = {};
  while (headers[0] === ":") {
    const colon = headers.indexOf(":", 1);
    const next = headers.indexOf("\n") + 1;
    own[headers.slice(1, colon)] = headers.slice(colon + 1, next).trim();
    headers = headers.slice(next);
  }
  const { status, error, arrived } = own;
  const content = bytes.subarray(end + 2);
  const text = native.decodeUtf8(content, false);
  const answer = {
    status: status ? Number(status) : undefined,
    error,
    mayHaveArrived: arrived !== "no",
    headers: headers.trimEnd(),
    body: /** @type {string} */ (pack(text.includes("\ufffd") || text.includes("\0") ? content : text)),
  };
  return {
    answer,
    isRepeated: isRepeated || arrived === "before",
    key: isHarmlessFailure(answer, false) ? native.answerKey() : null,
  };
}
