// A help desk with everything that `replicator test` can drive.
import { Refusal, configuration, onAnswer, query, request, service, sql, t, timer, webhook } from "replicator";
import { State, replyMs } from "./rules/index.js";

const config = configuration({ url: t.string.optional() });
const Seen = t.object("Seen", { what: t.string });

const told = onAnswer({ id: t.int }, (_, { id }, answer) => {
  if (!answer.ok) return console.log(answer.error, answer.mayHaveArrived);
  sql`update ticket set state = ${State.Told}, text = ${answer.text()} where id = ${id}`.run();
});
const late = timer({ id: t.int }, (cx, { id }) => {
  const text = sql`update ticket set state = ${State.Late} where id = ${id} returning text`.one(t.string);
  if (text === "broken") throw new Error("the timer is broken");
  cx.fetch({ url: config().url ?? "https://a.example/", json: { at: new Date().toISOString() } }, told, { id });
});

export default service({
  app: "desk",
  events: [Seen],
  topics: () => true,
  timers: { late, told },
  methods: {
    open: request({ text: t.string }, t.int, (cx, { text }) => {
      if (!cx.user) throw new Refusal("log in first");
      const id = sql`insert into ticket (owner, text) values (${cx.user}, ${text}) returning id`.one(t.int);
      cx.after(replyMs, late, { id });
      return id;
    }),
    states: query({}, t.list(t.string), () => sql`select state from ticket order by id`.all(t.string)),
    double: query({ number: t.bigint }, t.bigint, (_, { number }) => 2n * number),
  },
  webhooks: {
    paid: webhook((_, request) => {
      const count = sql`update ticket set state = ${State.Paid} where id = ${request.field("id")}`.run();
      return { json: { count, by: request.parameter("by") } };
    }),
  },
  loggedIn: (cx, profile) => cx.emit("seen", Seen, { what: `${cx.user} ${profile.name}` }),
  connected: (cx) => cx.emit("seen", Seen, { what: "connected" }),
  disconnected: (cx) => cx.emit("seen", Seen, { what: "disconnected" }),
});
