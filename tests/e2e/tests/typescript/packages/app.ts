// Uses packages from tests/tools: ES modules with and without `exports`, and CommonJS with many files.
import { Chess } from "chess.js";
import memoize from "lodash/memoize.js";
import { Refusal, query, request, service, sql, t } from "replicator";
import semver, { satisfies } from "semver";
import { z } from "zod";

import * as drizzle from "./drizzle";
import * as kysely from "./kysely";
import * as tokens from "./tokens";

const Contact = z.object({ email: z.email(), age: z.coerce.number().int() });
const cachedCount = memoize(() => sql`select count(*) from book`.one(t.int));

export default service({
  app: "packages",
  webhooks: tokens.webhooks,
  methods: {
    ...drizzle.methods,
    ...kysely.methods,
    ...tokens.methods,
    validate: request({ contact: t.json }, t.boolean, (_, { contact }) => Contact.safeParse(contact).success),
    is_range: request({ text: t.string }, t.boolean, (_, { text }) => semver.validRange(text) !== null),
    stale_count: request({}, t.int, () => cachedCount()),
    age: query({ contact: t.json }, t.int, (_, { contact }) => {
      const { data, error } = Contact.safeParse(contact);
      if (!data) throw new Refusal(error.issues[0].message);
      return data.age;
    }),
    is_mate: query({ moves: t.list(t.string) }, t.boolean, (_, { moves }) => {
      const game = new Chess();
      for (const move of moves) game.move(move);
      return game.isCheckmate();
    }),
    next_fits: query({ version: t.string }, t.boolean, (_, { version }) =>
      satisfies(semver.inc(version, "minor"), "~1.3"),
    ),
  },
});
