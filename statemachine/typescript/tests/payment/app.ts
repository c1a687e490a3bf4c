// The service that the guide's page on workflows quotes for a payment without a vendor's library.

import { query, refuse, request, service, sql, t } from "replicator";
import { signal, workflow } from "replicator/workflows";

/** Returns the provider's answer, or null if there is none. */
async function post(path: string, key: string, body: object): Promise<Response | null> {
  const headers = { authorization: "Bearer {secret:pay}", "content-type": "application/json", "idempotency-key": key };
  const options = { method: "POST", headers, body: JSON.stringify(body) };
  const answer = await fetch(`https://pay.example${path}`, options).catch(() => null);
  if (answer?.status === 401) throw new Error("the provider rejects the API key");
  return answer;
}

const shipped = signal("shipped", t.boolean);

const purchase = workflow({ order: t.int, key: t.string }, async (cx, { order, key }) => {
  const record = (payment: string) => sql`update orders set payment = ${payment} where id = ${order}`.run();
  record("charge unknown");
  const charge = await post("/charges", `charge-${key}`, { order });
  if (charge?.status === 402) record("declined");
  if (!charge?.ok) return refuse("the order isn't paid");
  cx.undo(async () => {
    record("refund unknown");
    const refund = await post("/refunds", `refund-${key}`, { order });
    if (refund?.ok) record("refunded");
  });
  record("paid");
  await cx.waitFor(shipped);
});

const buy = request({}, t.int, (cx) => {
  const order = sql`insert into orders default values returning id`.one(t.int);
  cx.start(purchase, { order, key: cx.id() }, { id: `order-${order}` });
  return order;
});

const ship = request({ order: t.int }, (cx, { order }) => {
  const close = sql`update orders set state = 'shipped' where id = ${order} and state = 'open' and payment = 'paid'`;
  if (!close.run()) refuse("this order is unpaid or closed");
  cx.signal(`order-${order}`, shipped, true);
});

const cancel = request({ order: t.int }, (cx, { order }) => {
  const close = sql`update orders set state = 'cancelled' where id = ${order} and state = 'open'`;
  if (!close.run()) refuse("this order is closed");
  cx.cancelRun(`order-${order}`);
});

const payment = query({ order: t.int }, t.string, (cx, { order }) => {
  return sql`select payment from orders where id = ${order}`.one(t.string);
});

export default service({ app: "payment", methods: { buy, ship, cancel, payment }, workflows: { purchase } });
