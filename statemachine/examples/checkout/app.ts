// A shop that takes a payment with Stripe's library, and mails the ticket with Resend's an hour later. Until then the
// buyer can cancel, and gets a refund.
// docs/guide/workflows.md explains it. Run `npm install` here, and then `replicator test`.

import { query, refuse, request, service, sql, t } from "replicator";
import { workflow } from "replicator/workflows";
import { Resend } from "resend";
import Stripe from "stripe";

const HOUR_MS = 3_600_000;
const PRICE_CENTS = 1_900;
// Telemetry would be kept in this variable, and each swap would ask before it drops that.
const stripe = new Stripe("{secret:stripe}", { telemetry: false });
const resend = new Resend("{secret:resend}");

const Order = t.object({ email: t.string, amount: t.int });

function record(order: number, event: string, detail: string): void {
  sql`insert into history values (${order}, ${event}, ${detail})`.run();
}

/** Returns the payment's id, or refuses if the card is declined. */
async function charge(order: number, amount: number, card: string, idempotencyKey: string): Promise<string> {
  const payment = { amount, currency: "eur", payment_method: card, confirm: true, off_session: true };
  try {
    return (await stripe.paymentIntents.create({ ...payment, metadata: { order } }, { idempotencyKey })).id;
  } catch (error) {
    const { StripeCardError, StripeInvalidRequestError } = Stripe.errors;
    if (!(error instanceof StripeCardError || error instanceof StripeInvalidRequestError)) throw error;
    record(order, "declined", error.message);
    return refuse(error.message);
  }
}

const checkout = workflow({ order: t.int, card: t.string, key: t.string }, async (cx, { order, card, key }) => {
  const { email, amount } = sql`select email, amount from orders where id = ${order}`.one(Order);
  const payment = await charge(order, amount, card, key);
  cx.undo(async () => {
    const refund = await stripe.refunds.create({ payment_intent: payment }, { idempotencyKey: `refund-${payment}` });
    record(order, "refunded", refund.id);
  });
  record(order, "paid", payment);

  await cx.sleep(HOUR_MS);
  const mail = { from: "shop@example.org", to: email, subject: `Order ${order}`, text: "Here is your ticket." };
  const { data, error } = await resend.emails.send(mail, { idempotencyKey: payment });
  if (error) return refuse(error.message);
  record(order, "sent", data.id);
});

function checkBuyer(order: number, user: string | null): void {
  if (!sql`select 1 from orders where id = ${order} and buyer = ${user}`.first(t.int)) refuse("no such order");
}

const buy = request({ email: t.string.max(254), card: t.string.max(100) }, t.int, (cx, { email, card }) => {
  const buyer = cx.user ?? refuse("please log in");
  const order = sql`insert into orders values (null, ${buyer}, ${email}, ${PRICE_CENTS}) returning id`.one(t.int);
  // The payment's key is made here, because a step that runs again after a restore gets other random numbers.
  cx.start(checkout, { order, card, key: cx.id() }, { id: `order-${order}` });
  return order;
});

const cancel = request({ order: t.int }, t.boolean, (cx, { order }) => {
  checkBuyer(order, cx.user);
  return cx.cancelRun(`order-${order}`);
});

const Progress = t.object({ isOver: t.boolean, events: t.list(t.string) });

const progress = query({ order: t.int }, Progress, (cx, { order }) => {
  checkBuyer(order, cx.user);
  const isOver = cx.findRun(checkout, `order-${order}`)?.status !== "waiting";
  return { isOver, events: sql`select event from history where order_id = ${order} order by rowid`.all(t.string) };
});

export default service({
  app: "checkout",
  accounts: "numbered",
  methods: { buy, cancel, progress },
  workflows: { checkout },
});
