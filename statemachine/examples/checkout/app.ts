// A shop that takes a payment with Stripe's library, and asks for a review with Resend's three days later.
// docs/guide/workflows.md explains it. Run `npm install` here, and then `replicator test`.

import { query, refuse, request, service, sql, t, workflow } from "replicator";
import { Resend } from "resend";
import Stripe from "stripe";

const DAY_MS = 86_400_000;
const PRICE_CENTS = 1_900;
const stripe = new Stripe("{secret:stripe}");
const resend = new Resend("{secret:resend}");

const Order = t.object({ email: t.string, amount: t.int });

function record(order: number, event: string, detail: string): void {
  sql`insert into history values (${order}, ${event}, ${detail})`.run();
}

const checkout = workflow({ order: t.int, card: t.string }, async (cx, { order, card }) => {
  const { email, amount } = sql`select email, amount from orders where id = ${order}`.one(Order);
  try {
    const payment = await stripe.paymentIntents.create({
      amount,
      currency: "eur",
      payment_method: card,
      confirm: true,
      off_session: true,
      metadata: { order },
    });
    record(order, payment.status, payment.id);
  } catch (error) {
    const { StripeCardError, StripeInvalidRequestError } = Stripe.errors;
    if (!(error instanceof StripeCardError || error instanceof StripeInvalidRequestError)) throw error;
    return record(order, "declined", error.message);
  }
  await cx.sleep(3 * DAY_MS);
  const mail = { from: "shop@example.org", to: email, subject: `Order ${order}`, text: "How was it?" };
  const { data, error } = await resend.emails.send(mail, { idempotencyKey: cx.runId });
  record(order, error ? "not asked" : "asked", error ? error.message : data.id);
});

const buy = request({ email: t.string.max(254), card: t.string.max(100) }, t.int, (cx, { email, card }) => {
  const buyer = cx.user ?? refuse("please log in");
  const order = sql`insert into orders values (null, ${buyer}, ${email}, ${PRICE_CENTS}) returning id`.one(t.int);
  cx.start(checkout, { order, card }, { id: `order-${order}` });
  return order;
});

const Progress = t.object({ isOver: t.boolean, events: t.list(t.string) });

const progress = query({ order: t.int }, Progress, (cx, { order }) => {
  if (!sql`select 1 from orders where id = ${order} and buyer = ${cx.user}`.first(t.int)) refuse("no such order");
  const isOver = cx.findRun(checkout, `order-${order}`)?.status !== "waiting";
  return { isOver, events: sql`select event from history where order_id = ${order} order by rowid`.all(t.string) };
});

export default service({ app: "checkout", accounts: true, methods: { buy, progress }, workflows: { checkout } });
