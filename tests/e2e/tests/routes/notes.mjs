// A JSON API on Hono with its own login. It runs on a node, and with adapter.mjs on Node.js. tests/modules/notes has
// its first part in Rust, with the same names of methods.

import { Hono } from "hono";
import { basicAuth } from "hono/basic-auth";
import { getCookie, setCookie } from "hono/cookie";
import { etag } from "hono/etag";
import { HTTPException } from "hono/http-exception";
import { jwt, sign } from "hono/jwt";
import { query, refuse, request, service, sql, t } from "replicator";
import { z } from "zod";

const User = t.object({ id: t.int, hash: t.string });
const [NewNote, OwnNote] = [
  { user: t.int, text: t.string },
  { user: t.int, id: t.string },
];
const insertNote = (user, text) => sql`insert into note (user, text) values (${user}, ${text}) returning id`.one(t.int);

const methods = {
  find_user: query({ name: t.string }, User.nullable(), (_, { name }) =>
    sql`select id, hash from user where name = ${name}`.first(User),
  ),
  user_of: query({ hash: t.string }, t.int.nullable(), (_, { hash }) =>
    sql`select user from token where hash = ${hash}`.first(t.int),
  ),
  credit: query({ user: t.int }, t.int, (_, { user }) => sql`select credit from user where id = ${user}`.one(t.int)),
  add_user: request({ name: t.string, hash: t.string }, t.int, (_, { name, hash }) => {
    const id = sql`insert or ignore into user (name, hash) values (${name}, ${hash}) returning id`.first(t.int);
    return id ?? refuse("the name is taken");
  }),
  add_token: request({ hash: t.string, user: t.int }, t.int, (_, { hash, user }) =>
    sql`insert into token values (${hash}, ${user})`.run(),
  ),
  drop_token: request({ hash: t.string }, t.int, (_, { hash }) => sql`delete from token where hash = ${hash}`.run()),
  add_note: request(NewNote, t.int, (_, { user, text }) => {
    const id = insertNote(user, text);
    return text === "spam" ? refuse("no spam") : id;
  }),
  edit_note: request({ ...OwnNote, text: t.string }, t.int, (_, { user, id, text }) =>
    sql`update note set text = ${text} where id = ${id} and user = ${user}`.run(),
  ),
  drop_note: request(OwnNote, t.int, (_, { user, id }) =>
    sql`delete from note where id = ${id} and user = ${user}`.run(),
  ),
  attach: request({ ...OwnNote, file: t.bytes }, t.int, (_, { user, id, file }) =>
    sql`update note set file = ${file} where id = ${id} and user = ${user}`.run(),
  ),
  // Buys a note. Only the handler checks the credit.
  spend: request(NewNote, t.int, (_, { user, text }) => {
    sql`update user set credit = credit - 1 where id = ${user}`.run();
    return insertNote(user, text);
  }),
  // Adds a note, and returns `length` letters.
  pad: request({ user: t.int, length: t.int }, t.string, (_, { user, length }) => {
    insertNote(user, "padded");
    return "x".repeat(length);
  }),
};

const app = new Hono();
const jwtSettings = { secret: "only-a-trial", alg: "HS256" };

function fail(status, error) {
  throw new HTTPException(status, { res: Response.json({ error }, { status }) });
}
const parse = (c) => c.req.json().catch(() => fail(400, "the body is unexpected"));
const token = (c) => getCookie(c, "sid") ?? c.req.header("authorization")?.split(" ")[1] ?? "";
async function me(c) {
  const user = (await c.env.call(methods.user_of, { hash: c.env.hashToken(token(c)) })) ?? fail(401, "log in first");
  c.env.scope(user);
  return user;
}
const callAs = (c, user, method, values) => c.env.call(method, { user, ...values }, { scope: String(user) });

async function changeNote(c, method, values) {
  const rows = await callAs(c, await me(c), method, { id: c.req.param("id"), ...values });
  return rows ? c.body(null, 204) : fail(404, "no such note");
}

async function checkLogin(c, { name, password }) {
  const user = await c.env.call(methods.find_user, { name });
  return user && (await c.env.checkPassword(password, user.hash)) ? user.id : fail(401, "wrong name or password");
}

async function issueToken(c, user) {
  const { token, hash } = c.env.newToken();
  await c.env.call(methods.add_token, { hash, user });
  setCookie(c, "sid", token);
  return c.json({ token, jwt: await sign({ user, iat: Math.floor(Date.now() / 1_000) }, jwtSettings.secret) });
}

async function addNote(c, user) {
  const { text } = await parse(c);
  const id = await callAs(c, user, methods.add_note, { text });
  if (text === "bug") throw new Error("a bug after the write");
  if (text === "cookie") setCookie(c, "replicator-login", "a");
  const stored = sql`select text from note where id = ${id}`.first(t.string);
  return c.json({ id, stored }, 201, { location: `/api/notes/${id}` });
}

const isUncommon = (password) => password !== "password123";
const SignUp = z.object({ name: z.string(), password: z.string().min(8).refine(isUncommon) });

app.post("/users", async (c) => {
  const { name, password } = SignUp.safeParse(await parse(c)).data ?? fail(400, "the password is too weak");
  return c.json({ id: await c.env.call(methods.add_user, { name, hash: await c.env.hashPassword(password) }) }, 201);
});
app.post("/login", async (c) => issueToken(c, await checkLogin(c, await parse(c))));
app.post("/logout", async (c) => {
  await c.env.call(methods.drop_token, { hash: c.env.hashToken(token(c)) }, { scope: await me(c) });
  return c.body(null, 204);
});
app.get("/me", async (c) => c.json({ id: await me(c), token: token(c) }));

app.get("/hello/:name", (c) => {
  setCookie(c, "a", "1");
  setCookie(c, "b", "2");
  const [{ address }, user] = [c.env, (c.env.user ?? c.env.visitor)?.split(":")[0] ?? null];
  return c.json({ name: c.req.param("name"), tags: c.req.queries("tag"), user, address, id: crypto.randomUUID() });
});

async function verifyUser(name, password, c) {
  c.set("user", await checkLogin(c, { name, password }));
  return true;
}
app.post("/basic/notes", basicAuth({ verifyUser }), (c) => addNote(c, c.get("user")));
app.post("/notes", async (c) => addNote(c, await me(c)));
app.get("/notes", async (c) => {
  const texts = sql`select text from note where user = ${await me(c)} order by id`.all(t.string);
  return c.json(texts, 200, { "x-total-count": `${texts.length}` });
});
app.patch("/notes/:id", async (c) => changeNote(c, methods.edit_note, { text: (await parse(c)).text }));
app.delete("/notes/:id", (c) => changeNote(c, methods.drop_note));

const attach = (c, bytes) => changeNote(c, methods.attach, { file: new Uint8Array(bytes) });
app.put("/notes/:id/file", async (c) => attach(c, await c.req.arrayBuffer()));
app.post("/notes/:id/file", async (c) => {
  const { file } = await c.req.parseBody().catch((error) => fail(400, error.message));
  return attach(c, await file.arrayBuffer());
});
app.get("/notes/:id/file", etag(), async (c) => {
  const found = sql`select file from note where id = ${c.req.param("id")} and user = ${await me(c)} and file not null`;
  return c.body(found.first(t.bytes) ?? fail(404, "no file"), 200, { "content-type": "image/jpeg" });
});

app.post("/buy", async (c) => {
  const user = await me(c);
  if ((await c.env.call(methods.credit, { user })) <= 0) fail(402, "no credit");
  return c.json({ id: await callAs(c, user, methods.spend, { text: (await parse(c)).text }) }, 201);
});
app.post("/pad", async (c) => c.text(await callAs(c, await me(c), methods.pad, { length: await parse(c) })));
app.post("/paid", (c) => c.json(c.env.user));

app.all("/mistakes/:name", async (c) => {
  const [user, name] = [await me(c), c.req.param("name")];
  if (name === "write") return c.json({ id: insertNote(user, name) }, 201);
  if (name === "read") sql`select credit from user where id = ${user}`.one(t.int);
  if (name === "request") await callAs(c, user, methods.add_note, { text: "first" });
  if (name === "wait") await new Promise(() => {});
  if (name === "loop") for (;;);
  return c.json({ id: await callAs(c, user, methods.spend, { text: name }) }, 201);
});

// These routes exist only here.

// Each lacks an `await` before it goes on, and a promise is truthy.
app.post("/forgetful/:name", async (c) => {
  const [user, name] = [await c.env.call(methods.find_user, { name: "ann" }), c.req.param("name")];
  if (name === "login" && c.env.checkPassword("wrong", user.hash)) return issueToken(c, user.id);
  if (name === "view" && c.env.checkPassword("wrong", user.hash)) return c.text("only for ann");
  if (name === "query" && c.env.call(methods.user_of, { hash: "unknown" })) return issueToken(c, user.id);
  if (name === "hash") c.env.hashPassword("unused");
  if (name === "request") c.env.call(methods.add_note, { user: user.id, text: name });
  const addNote = () => c.env.call(methods.add_note, { user: user.id, text: name });
  if (name === "together") await Promise.all([c.env.call(methods.user_of, { hash: "unknown" }), addNote()]);
  if (name === "denied") await Promise.all([addNote(), (async () => fail(401, "not for you"))()]);
  return c.text("done");
});
app.use("/jwt/*", jwt(jwtSettings));
app.get("/jwt/me", (c) => c.json(c.get("jwtPayload").user));
app.post("/jwt/notes", (c) => addNote(c, c.get("jwtPayload").user));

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

const { fetch } = new Hono().route("/api", app).route("/v1", app);
const routes = { paths: ["/api", "/v1/notes"], signed: ["/api/paid"], fetch, methods };
export default service({ app: "notes", methods: {}, routes });
