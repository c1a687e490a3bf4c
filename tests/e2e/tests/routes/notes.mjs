// A JSON API on Hono with its own login. It runs on a node, and with adapter.mjs on Node.js. tests/modules/notes has its
// first part in Rust.

import { Hono } from "hono";
import { getCookie, setCookie } from "hono/cookie";
import { etag } from "hono/etag";
import { HTTPException } from "hono/http-exception";
import { service, sql, t } from "replicator";

const app = new Hono().basePath("/api");

function fail(status, error) {
  throw new HTTPException(status, { res: Response.json({ error }, { status }) });
}
const token = (c) => c.req.header("authorization")?.split(" ")[1];
const me = (c) => sql`select user from token where token = ${token(c)}`.first(t.int) ?? fail(401, "log in first");
const own = (c) =>
  sql`select id from note where id = ${c.req.param("id")} and user = ${me(c)}`.first(t.int) ??
  fail(404, "no such note");

app.post("/users", async (c) => {
  const { name, password } = await c.req.json();
  if (password.length < 8) fail(422, "the password is too short");
  const added = sql`insert or ignore into user (name, hash) values (${name}, ${c.env.hashPassword(password)})`.run();
  return added ? c.json({ name }, 201) : fail(409, "the name is taken");
});

app.post("/login", async (c) => {
  const { name, password } = await c.req.json();
  const row = sql`select id, hash from user where name = ${name}`.first({ id: t.int, hash: t.string });
  if (!row || !c.env.checkPassword(password, row.hash)) {
    sql`update user set failures = failures + 1 where name = ${name}`.run();
    c.env.keepChanges();
    fail(401, "wrong name or password");
  }
  const token = c.env.newToken();
  sql`insert into token values (${token}, ${row.id})`.run();
  return c.json({ token });
});

app.get("/me", (c) => c.json({ id: me(c), token: token(c) }));

app.get("/hello/:name", (c) => {
  setCookie(c, "a", "1");
  setCookie(c, "b", "2");
  const user = (c.env.user ?? c.env.visitor)?.split(":")[0] ?? null;
  return c.json({ name: c.req.param("name"), tags: c.req.queries("tag"), user, id: crypto.randomUUID() });
});

app.post("/notes", async (c) => {
  const { text } = await c.req.json();
  const id = sql`insert into note (user, text) values (${me(c)}, ${text}) returning id`.one(t.int);
  if (text === "bug") throw new Error("a bug after the write");
  if (text === "cookie") setCookie(c, "replicator-login", "a");
  return c.json({ id }, 201, { location: `/api/notes/${id}` });
});

app.get("/notes", (c) => {
  const texts = sql`select text from note where user = ${me(c)} order by id`.all(t.string);
  return c.json(texts, 200, { "x-total-count": `${texts.length}` });
});

app.patch("/notes/:id", async (c) => {
  sql`update note set text = ${(await c.req.json()).text} where id = ${own(c)}`.run();
  return c.body(null, 204);
});

app.delete("/notes/:id", (c) => {
  sql`delete from note where id = ${own(c)}`.run();
  return c.body(null, 204);
});

function attach(c, bytes) {
  sql`update note set file = ${new Uint8Array(bytes)} where id = ${own(c)}`.run();
  return c.body(null, 204);
}
app.put("/notes/:id/file", async (c) => attach(c, await c.req.arrayBuffer()));
app.post("/notes/:id/file", async (c) => attach(c, await (await c.req.parseBody()).file.arrayBuffer()));
app.get("/notes/:id/file", etag(), (c) => {
  const file = sql`select file from note where id = ${own(c)} and file not null`.first(t.bytes) ?? fail(404, "no file");
  return c.body(file, 200, { "content-type": "image/jpeg" });
});

app.post("/paid", (c) => c.json(c.env.user));

// These routes exist only here.

app.all("/echo/:first/*", async (c) => {
  const { pathname, search } = new URL(c.req.url);
  const isForm = /form/.test(c.req.header("content-type") ?? "");
  const describe = async ([name, value]) => [name, value.name ?? value, value.type, await value.bytes?.().then(String)];
  const body = isForm ? await Promise.all([...(await c.req.formData())].map(describe)) : await c.req.text();
  c.header("x-seen", c.req.header("x-tag") ?? "none");
  c.header("x-seen", c.req.method, { append: true });
  const seen = { first: c.req.param("first"), path: c.req.path, pathname, search, queries: c.req.queries(), body };
  return c.json({ ...seen, language: getCookie(c, "language") });
});
app.get("/old/:to", (c) => c.redirect(`/api/echo/${encodeURIComponent(c.req.param("to"))}/`, 301));
app.post("/lengthy", (c) => c.text("no ".repeat(5_000), 422));

const routes = { paths: ["/api"], fetch: app.fetch, passwords: ["password"], cookies: ["language"] };
routes.signed = ["/api/paid"];
export default service({ app: "notes", methods: {}, routes });
