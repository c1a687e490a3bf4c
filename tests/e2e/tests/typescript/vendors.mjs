// Stand-ins for Stripe's payment intents and refunds, and for Resend's e-mails, on loopback. Prints their two ports.
//
// Both check the API key, limit the rate, replay the answer for a known idempotency key, and refuse a key that is in use or
// comes with another body. Some requests fail before their effect, and some lose their answer after it.
// At the end of its input, the program prints how often each order was charged, refunded and mailed.

import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

/** Stripe's limit in live mode. Resend's is lower, unless it is raised for an account. */
const REQUESTS_PER_SECOND = 100;
const report = { charges: {}, refunds: {}, mails: {}, statuses: {} };
const count = (counts, key) => (counts[key] = (counts[key] ?? 0) + 1);
const stripeError = (status, type, code) => [status, { error: { type, code, message: code ?? type } }];
const resendError = (statusCode, name) => [statusCode, { statusCode, name, message: name }];

const stripe = {
  request: /^POST \/v1\/(payment_intents|refunds) Bearer stripe-key$/,
  unauthorized: stripeError(401, "invalid_request_error"),
  tooFast: stripeError(429, "invalid_request_error", "rate_limit"),
  unavailable: stripeError(503, "api_error"),
  inUse: stripeError(409, "idempotency_error", "idempotency_key_in_use"),
  changed: stripeError(400, "idempotency_error"),
  perform(body, url) {
    const form = new URLSearchParams(body);
    if (url === "/v1/refunds") {
      count(report.refunds, form.get("payment_intent"));
      return [200, { id: `re_${form.get("payment_intent")}`, object: "refund", status: "succeeded" }];
    }
    if (form.get("payment_method") !== "pm_card_visa") return stripeError(402, "card_error", "card_declined");
    const order = form.get("metadata[order]");
    count(report.charges, order);
    return [200, { id: `pi_${order}`, object: "payment_intent", amount: +form.get("amount"), status: "succeeded" }];
  },
};

const resend = {
  request: /^POST \/emails Bearer resend-key$/,
  unauthorized: resendError(403, "invalid_api_key"),
  tooFast: [...resendError(429, "rate_limit_exceeded"), { "retry-after": "1" }],
  unavailable: resendError(500, "internal_server_error"),
  inUse: resendError(409, "concurrent_idempotent_requests"),
  changed: resendError(409, "invalid_idempotent_request"),
  perform(body) {
    count(report.mails, JSON.parse(body).subject);
    return [200, { id: crypto.randomUUID() }];
  },
};

async function serve(vendor) {
  const known = new Map();
  let [recent, requests] = [[], 0];
  async function answer({ method, url, headers }, body) {
    if (!vendor.request.test(`${method} ${url} ${headers.authorization}`)) return vendor.unauthorized;
    recent = recent.filter((time) => time > Date.now() - 1_000);
    if (recent.length >= REQUESTS_PER_SECOND) return vendor.tooFast;
    recent.push(Date.now());
    const [number, key] = [++requests, headers["idempotency-key"] ?? Symbol()];
    if (known.has(key)) return known.get(key).body === body ? known.get(key).answer : vendor.changed;
    if (number % 37 === 0) return vendor.unavailable;
    known.set(key, { body, answer: vendor.inUse });
    await sleep(30);
    known.get(key).answer = vendor.perform(body, url);
    if (number % 41 === 0) throw new Error("the answer is lost");
    return known.get(key).answer;
  }
  const server = createServer(async (request, response) => {
    try {
      const [status, json, headers] = await answer(request, await text(request));
      count(report.statuses, status);
      response.writeHead(status, { "content-type": "application/json", "request-id": `req_${requests}`, ...headers });
      response.end(JSON.stringify(json));
    } catch {
      count(report.statuses, "lost");
      response.destroy();
    }
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return server.address().port;
}

console.log(`${await serve(stripe)} ${await serve(resend)}`);
await text(process.stdin);
process.stdout.write(`${JSON.stringify(report)}\n`, () => process.exit());
