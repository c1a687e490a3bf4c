// node server.ts PORT: the application on Node.js, with prepared statements. PGHOST and its like name the database.
import { serve } from "@hono/node-server";
import pg from "pg";
import { api } from "./api.ts";

const CONNECTIONS = 16;
const ORDER = "select * from orders where id = $1";
const PAGE = "select * from orders where customer = $1 order by id limit 50";
const ADD = "insert into orders (customer, item, cents, state, placed) values ($1, $2, $3, 'open', $4) returning id";

// All connections are opened now and stay open, so that the benchmark knows all processes of PostgreSQL.
const pool = new pg.Pool({ max: CONNECTIONS, idleTimeoutMillis: 0 });
for (const client of await Promise.all(Array.from({ length: CONNECTIONS }, () => pool.connect()))) client.release();

const rows = async (name: string, text: string, values: unknown[]) => (await pool.query({ name, text, values })).rows;

const app = api({
  order: async (id) => (await rows("order", ORDER, [id]))[0],
  page: (customer) => rows("page", PAGE, [customer]),
  jsonPage: async (customer) => JSON.stringify(await rows("page", PAGE, [customer])),
  add: async ({ customer, item, cents }) =>
    (await rows("add", ADD, [customer, item, cents, new Date().toISOString()]))[0].id,
});

serve({ fetch: app.fetch, hostname: "127.0.0.1", port: Number(process.argv[2]) });
