// A service with four mistakes, whose answers depend on users, times and random numbers.
import { Refusal, query, request, service, sql, t } from "replicator";

export default service({
  app: "raffle",
  methods: {
    buy: request({ text: t.string }, (cx, { text }) => {
      if (text === "") throw new Error("no text");
      sql`insert into ticket values (${cx.id()}, ${cx.user}, ${text}, ${Date.now()})`.run();
    }),
    gift: request({}, (cx) => {
      if (cx.user !== null) throw new Refusal("no gifts");
      sql`insert into ticket values ('gift', ${cx.user}, '', 0)`.run();
    }),
    mine: query({}, t.json, (cx) => {
      const Ticket = { id: t.string, text: t.string, at: t.int };
      return sql`select * from ticket where owner = ${cx.user} limit 2`.all(Ticket);
    }),
    count: request({}, t.int, () => ++calls),
  },
});

let calls = 0;
