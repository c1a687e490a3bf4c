// A service that admits the people of one tenant, with the role that their provider gives them.

import { query, readOnly, refuse, request, service, sql, t } from "replicator";
import { workflow } from "replicator/workflows";

const Caller = t.list(t.string.nullable());
const remember = workflow({}, Caller, async (cx) => [cx.user, cx.visitor]);

const role = query({}, t.string, (cx) => {
  const user = cx.user ?? refuse("log in first");
  return sql`select role from member where user = ${user}`.first(t.string) ?? "program";
});

export default service({
  app: "rooms",
  methods: {
    role,
    book: request({}, (cx) => void (cx.user ?? refuse("log in first"))),
    who: query({}, Caller, (cx) => [cx.user, cx.visitor]),
    begin: request({}, t.string, (cx) => cx.start(remember, {})),
    progress: query({ id: t.string }, t.json, (cx, { id }) => cx.findRun(remember, id)),
  },
  workflows: { remember },
  routes: { paths: ["/api"], fetch: (_, cx) => Response.json([cx.user, cx.visitor]), methods: {} },
  loggedIn(cx, { claims, groups, scopes }) {
    if (claims.tenant !== "north") refuse("only for the north");
    if (scopes) return scopes.includes("rooms:write") ? undefined : readOnly;
    sql`replace into member values (${cx.user}, ${groups.includes("admins") ? "admin" : "member"})`.run();
  },
});
