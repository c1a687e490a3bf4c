// The service of the stored folder with tables. Its random amounts show whether the log is replayed as it was executed.
import { query, request, service, sql, t } from "replicator";

const add = request({ text: t.string }, t.int, (_cx, { text }) => {
  const picture = new TextEncoder().encode(text);
  return sql`insert into note (text, amount, picture) values (${text}, ${Math.random()}, ${picture}) returning id`
    .one(t.int);
});
const find = query({ word: t.string }, t.list(t.int), (_cx, { word }) =>
  sql`select rowid from words(${word}) order by rowid`.all(t.int),
);

export default service({ app: "notes", methods: { add, find } });
