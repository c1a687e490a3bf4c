// Stores each text as a note, by one of many routes that leave copies of it elsewhere.
import { onAnswer, query, refuse, request, service, sql, t, timer } from "replicator";

const Note = { route: t.string, text: t.string };
const Added = t.object("Added", { text: t.string });

function store(route: string, text: string): number {
  return sql`insert into note (route, text) values (${route}, ${text}) returning id`.one(t.int);
}

const later = timer(Note, (_cx, { route, text }) => void store(route, text));
const echoed = onAnswer(Note, (_cx, { route, text }, answer) => void (answer.ok && store(route, text)));

const add = request({ ...Note, url: t.string }, t.string, (cx, { route, text, url }) => {
  if (route === "timer") {
    cx.after(1, later, { route, text });
    cx.cancel(cx.after(3_600_000, later, { route, text }));
  } else if (route === "fetch") {
    cx.fetch({ url, json: { text } }, echoed, { route, text });
  } else if (route === "place") {
    // The coordinates spell the end of the text.
    const letters = new DataView(new TextEncoder().encode(text.slice(-16)).buffer);
    const at = (offset: number) => letters.getInt32(offset);
    sql`insert into place values (${store(route, text)}, ${at(0)}, ${at(4)}, ${at(8)}, ${at(12)})`.run();
  } else {
    store(route, text);
    if (route === "event") cx.emit("notes", Added, { text });
    if (route === "refusal") refuse(text);
  }
  return text;
});

// The failing statement copies notes into pages that were free when the request began.
const misfile = request({}, () => {
  try {
    sql`insert into note (folder, text) select 7, text from note where route = 'undone'`.run();
  } catch {
    return;
  }
  refuse("the statement hasn't failed");
});

const remove = request({ text: t.string }, (_cx, { text }) => {
  sql`delete from note where substr(text, 1, length(${text})) = ${text}`.run();
});
const count = query({}, t.int, () => sql`select count(*) from note`.one(t.int));

export default service({
  app: "notes",
  version: "1.0.0",
  methods: { add, misfile, remove, count },
  timers: { later, echoed },
  events: [Added],
  topics: () => true,
});
