// Stores a picture, to test bytes in generated clients. `tests/modules/album` has it in Rust.

import { query, Refusal, request, service, sql, t } from "replicator";

const Note = t.union(
  t.object({ kind: t.literal("text"), data: t.string }),
  t.object({ kind: t.literal("file"), data: t.bytes }),
);
const Page = t.object("Page", {
  cover: t.bytes.nullable(),
  photos: t.list(t.bytes),
  stamps: t.record(t.bytes),
  notes: t.list(Note.named("Note")),
  labels: t.list(t.union(t.bytes, t.string).named("Label")),
});
const Uploaded = t.object("Uploaded", { head: t.bytes });

const upload = request({ picture: t.bytes }, (cx, { picture }) => {
  if (picture.length < 2) throw new Refusal({ picture });
  cx.emit("uploads", Uploaded, { head: picture.slice(0, 2) });
  sql`replace into picture values (1, ${picture})`.run();
}).fails(t.object("TooShort", { picture: t.bytes }));

const picture = query({}, t.bytes, () => sql`select data from picture`.one(t.bytes));
const echo = query({ page: Page }, Page, (_, { page }) => page);

export default service({ app: "album", methods: { upload, picture, echo }, events: [Uploaded], topics: () => true });
