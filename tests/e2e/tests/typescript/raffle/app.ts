// A service with three mistakes, whose answers depend on users, times and random numbers.
import { query, request, service, sql, t } from "replicator";

export default service({
  app: "raffle",
  methods: {
    buy: request({ text: t.string }, (cx, { text }) => {
      if (text === "") throw new Error("no text");
      sql`insert into ticket values (${cx.id()}, ${cx.user}, ${text}, ${Date.now()})`.run();
    }),
    mine: query({}, t.json, (cx) => {
      const Ticket = { id: t.string, text: t.string, at: t.int };
      return sql`select * from ticket where owner = ${cx.user} limit 2`.all(Ticket);
    }),
    count: request({}, t.int, () => ++calls),
  },
});

let calls = 0;
