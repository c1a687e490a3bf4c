// A service with routes in the form of release 0.8. It has only the first migration.
import { type RouteContext, service, sql, t } from "replicator";

async function fetch(request: Request, cx: RouteContext): Promise<Response> {
  const { name, password, text } = await request.json();
  if (request.url.endsWith("/users")) {
    sql`insert into user values (${name}, ${cx.hashPassword(password)})`.run();
    return new Response("welcome");
  }
  if (request.url.endsWith("/login")) {
    const hash = sql`select hash from user where name = ${name}`.one(t.string);
    if (!cx.checkPassword(password, hash)) return new Response("wrong password", { status: 401 });
    const token = cx.newToken();
    sql`insert into token values (${token}, ${name})`.run();
    return new Response(token);
  }
  const token = request.headers.get("authorization")?.split(" ")[1] ?? "";
  const user = sql`select user from token where token = ${token}`.first(t.string);
  if (!user) return new Response("log in first", { status: 401 });
  sql`insert into note values (${user}, ${text})`.run();
  return new Response("noted");
}

export default service({ app: "notes", methods: {}, routes: { paths: ["/api"], fetch, passwords: ["password"] } });
