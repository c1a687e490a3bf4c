// The application of `laboratory routes`, which both the service (app.ts) and Node.js (server.ts) run.
import { type Context, Hono } from "hono";

export interface NewOrder {
  customer: number;
  item: string;
  cents: number;
}

/** A service's statements return at once, and those of PostgreSQL return promises. */
type Result<T> = T | Promise<T>;

export interface Store<Bindings> {
  order(id: number): Result<object | null | undefined>;
  /** Returns the first 50 orders of a customer. */
  page(customer: number): Result<object[]>;
  /** Returns the same orders as the text of a JSON array. */
  jsonPage(customer: number): Result<string>;
  /** Returns the id of the new order. */
  add(order: NewOrder, env: Bindings): Promise<number>;
}

/** Like `await`, but a result that is ready costs no promise. */
function then<T>(result: Result<T>, respond: (value: T) => Result<Response>): Result<Response> {
  return result instanceof Promise ? result.then(respond) : respond(result);
}

const id = (c: Context) => Number(c.req.param("id"));

/** Returns an application with 40 routes. The last four are measured, and the others give the router a realistic size. */
export function api<Bindings extends object>(store: Store<Bindings>) {
  const app = new Hono<{ Bindings: Bindings }>().basePath("/api");
  for (let n = 0; n < 12; n++) {
    app.get(`/things${n}`, (c) => c.json([]));
    app.get(`/things${n}/:id`, (c) => c.json({}));
    app.put(`/things${n}/:id`, (c) => c.json({}));
  }
  app.get("/orders/:id", (c) => then(store.order(id(c)), (row) => (row ? c.json(row) : c.notFound())));
  app.get("/customers/:id/orders", (c) => then(store.page(id(c)), (rows) => c.json(rows)));
  app.get("/customers/:id/orders.json", (c) =>
    then(store.jsonPage(id(c)), (text) => c.body(text, 200, { "content-type": "application/json" })),
  );
  app.post("/orders", async (c) => c.json({ id: await store.add(await c.req.json<NewOrder>(), c.env) }, 201));
  return app;
}
