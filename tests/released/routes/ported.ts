// old.ts after the steps of "Routes" in the changelog.
import { type RouteContext, query, request, service, sql, t } from "replicator";

const findHash = query({ name: t.string }, t.string, (cx, { name }) =>
  sql`select hash from user where name = ${name}`.one(t.string),
);
const findToken = query({ hash: t.string }, t.string.nullable(), (cx, { hash }) =>
  sql`select user from token where token = ${hash}`.first(t.string),
);
const addUser = request({ name: t.string, hash: t.string }, (cx, { name, hash }) => {
  sql`insert into user values (${name}, ${hash})`.run();
});
const addToken = request({ hash: t.string, name: t.string }, (cx, { hash, name }) => {
  sql`insert into token values (${hash}, ${name})`.run();
});
const addNote = request({ user: t.string, text: t.string }, (cx, { user, text }) => {
  sql`insert into note values (${user}, ${text})`.run();
});

async function fetch(request: Request, cx: RouteContext): Promise<Response> {
  const { name, password, text } = await request.json();
  if (request.url.endsWith("/users")) {
    await cx.call(addUser, { name, hash: await cx.hashPassword(password) });
    return new Response("welcome");
  }
  if (request.url.endsWith("/login")) {
    const isRight = await cx.checkPassword(password, await cx.call(findHash, { name }));
    if (!isRight) return new Response("wrong password", { status: 401 });
    const { token, hash } = cx.newToken();
    await cx.call(addToken, { hash, name });
    return new Response(token);
  }
  const token = request.headers.get("authorization")?.split(" ")[1] ?? "";
  const user = await cx.call(findToken, { hash: cx.hashToken(token) });
  if (!user) return new Response("log in first", { status: 401 });
  await cx.call(addNote, { user, text }, { scope: user });
  return new Response("noted");
}

export default service({
  app: "notes",
  methods: {},
  routes: { paths: ["/api"], fetch, methods: { findHash, findToken, addUser, addToken, addNote } },
});
