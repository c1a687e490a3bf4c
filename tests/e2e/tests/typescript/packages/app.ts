// Uses packages from tests/tools: ES modules with and without `exports`, and CommonJS with many files.
import { Chess } from "chess.js";
import { Refusal, query, service, t } from "replicator";
import semver, { satisfies } from "semver";
import { z } from "zod";

const Contact = z.object({ email: z.email(), age: z.coerce.number().int() });

export default service({
  app: "packages",
  methods: {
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
