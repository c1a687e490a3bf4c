// Routes that count in variables, as they could in Node.js.

import { type Context, Hono, type Next } from "hono";
import { type RouteContext, query, request, service, t } from "replicator";
import { z } from "zod";

function limit() {
  const hits = new Map<string, number>();
  return async (c: Context, next: Next) => {
    hits.set(c.req.path, (hits.get(c.req.path) ?? 0) + 1);
    await next();
  };
}

class Limiter {
  #times: number[] = [];
  note() {
    return this.#times.push(Date.now());
  }
}

const [limiter, stats, defaults, Name] = [new Limiter(), { visits: 0 }, { offset: 0 }, z.object({ name: z.string() })];
let [visits, writes] = [0, 0];
let greeting: string | undefined;

const write = request({}, t.int, () => ++writes);
const read = query({}, t.int, () => writes + defaults.offset);

const app = new Hono<{ Bindings: RouteContext }>().basePath("/api");
app.post("/hits", limit(), async (c) => c.json(await c.env.call(write, {})));
app.post("/limiter", (c) => c.json(limiter.note()));
app.post("/stats", (c) => c.json(++stats.visits));
app.post("/visits", (c) => c.json(++visits));
app.post("/harmless", async (c) => {
  greeting ??= "hello";
  const { name } = Name.parse(await c.req.json());
  return c.json([`${greeting} ${name}`, await c.env.call(read, {}), await c.env.call(write, {})]);
});

export default service({
  app: "counting",
  methods: {},
  routes: { paths: ["/api"], fetch: app.fetch, methods: { read, write } },
});
