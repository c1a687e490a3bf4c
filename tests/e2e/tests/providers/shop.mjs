// Plays Stripe, SendGrid, Slack, Twilio and a carrier for the example shop. The servers follow the published descriptions
// of their APIs, and the providers' own libraries make the signatures. Slack's library can only check them.
//
// Arguments: the shop's URL, the URL at which it expects the APIs, and the secret of its webhooks.

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { text } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";

const require = createRequire(new URL("../../../tools/", import.meta.url));
const [Stripe, twilio] = [require("stripe"), require("twilio")];
const github = await import("../../../tools/node_modules/@octokit/webhooks-methods/dist-node/index.js");
const [shop, api, secret] = process.argv.slice(2);
const KEY = "key_123";
const FORM = { "content-type": "application/x-www-form-urlencoded" };

/** The fields of the checkout sessions by their idempotency keys, and the mails. */
const [sessions, mails] = [new Map(), []];
let stripeIsDown = true;

const server = createServer(async (request, response) => {
  const [body, { headers }] = [await text(request), request];
  assert.equal(`${request.method} ${headers.authorization}`, `POST Bearer ${KEY}`);
  if (request.url === "/v3/mail/send") {
    assert.match(headers["content-type"], /^application\/json/);
    mails.push(JSON.parse(body)); // SendGrid ignores idempotency keys.
    return response.writeHead(202).end();
  }
  assert.equal(`${request.url} ${headers["content-type"]}`, `/v1/checkout/sessions ${FORM["content-type"]}`);
  sessions.set(headers["idempotency-key"], Object.fromEntries(new URLSearchParams(body)));
  if (stripeIsDown) {
    stripeIsDown = false; // The session exists, but its answer is lost.
    return response.writeHead(503).end();
  }
  const id = `cs_test_${sessions.size}`;
  response.writeHead(200, { "content-type": "application/json" });
  response.end(JSON.stringify({ id, object: "checkout.session", url: `https://checkout.stripe.com/c/pay/${id}` }));
});
await new Promise((listening) => server.listen(new URL(api).port, "127.0.0.1", listening));

const post = (path, body, headers) => fetch(`${shop}/v1/${path}`, { method: "POST", body, headers });
const call = async (path, values) => (await (await post(path, JSON.stringify(values))).json()).ok;

async function until(condition) {
  while (!(await condition())) await setTimeout(50);
}

const customer = await call("call/register", { name: "Zoë", email: "zoe@example.org", country: "CH" });
const order = await call("call/place", { customer, address: "Zürich", lines: [{ sku: "tea", count: 3, cents: 450 }] });
await call("call/check_out", { order });
await until(() => call("query/payment_page", { order }));
assert.equal(await call("query/payment_page", { order }), "https://checkout.stripe.com/c/pay/cs_test_1");

// Stripe's library sends the same fields for this session.
const stripe = new Stripe(KEY, { protocol: "http", host: "127.0.0.1", port: new URL(api).port, telemetry: false });
await stripe.checkout.sessions.create({
  mode: "payment",
  client_reference_id: String(order),
  success_url: "https://shop.example/thanks",
  line_items: [{ quantity: 1, price_data: { currency: "eur", unit_amount: 1350, product_data: { name: `Order ${order}` } } }],
});
const [ours, theirs] = sessions.values();
assert.deepEqual(ours, theirs);

const object = { id: "cs_test_1", object: "checkout.session", client_reference_id: ours.client_reference_id, amount_total: 1350 };
Object.assign(object, { currency: "eur", payment_status: "paid", payment_intent: "pi_1", customer_details: { name: "Zoë" } });
const payload = JSON.stringify({ id: "evt_1", object: "event", type: "checkout.session.completed", data: { object } }, null, 2);
const sendEvent = async (options) => {
  const signature = stripe.webhooks.generateTestHeaderString({ payload, secret, ...options });
  return (await post("webhook/stripe_event", payload, { "stripe-signature": signature, "content-type": "application/json" })).status;
};
assert.equal(await sendEvent({ secret: "whsec_guessed" }), 401);
assert.equal(await sendEvent({ timestamp: Math.floor(Date.now() / 1000) - 3600 }), 401);
assert.equal((await call("query/order", { id: order })).status, "placed");
assert.deepEqual([await sendEvent(), await sendEvent()], [200, 200]);
assert.equal((await call("query/order", { id: order })).payment, "pi_1");
await until(() => mails.length > 0);

const command = String(new URLSearchParams({ command: "/order", text: String(order), user_name: "zoë", team_id: "T1" }));
const time = Math.floor(Date.now() / 1000);
const signature = `v0=${createHmac("sha256", secret).update(`v0:${time}:${command}`).digest("hex")}`;
const slack = await post("webhook/slack_command", command, { ...FORM, "x-slack-request-timestamp": time, "x-slack-signature": signature });
assert.equal(slack.headers.get("content-type"), "application/json");
assert.deepEqual(await slack.json(), { response_type: "ephemeral", text: `Order ${order}, 13.50 €: Paid` });

const pickedUp = await post("webhook/picked_up", String(order), { "x-hub-signature-256": await github.sign(secret, String(order)) });
assert.equal(pickedUp.status, 200);

const message = { From: "+41790000000", FromCity: "Zürich", Body: ` ${order} `, NumMedia: "0", ToZip: "" };
const signed = twilio.getExpectedTwilioSignature(secret, "https://shop.example/v1/webhook/text_message?shop=1", message);
const reply = await post("webhook/text_message?shop=1", String(new URLSearchParams(message)), { ...FORM, "x-twilio-signature": signed });
const expected = new twilio.twiml.MessagingResponse();
expected.message(`Order ${order}, 13.50 €: Shipped`);
assert.match(reply.headers.get("content-type"), /^text\/xml/);
assert.equal(await reply.text(), String(expected).replace(/^<\?xml.*?>/, ""));

assert.deepEqual(mails, [
  {
    personalizations: [{ to: [{ email: "zoe@example.org" }] }],
    from: { email: "orders@shop.example" },
    subject: `Your order ${order}`,
    content: [{ type: "text/plain", value: "Dear Zoë, we have received 13.50 €." }],
  },
]);
process.exit();
