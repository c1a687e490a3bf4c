// Calls popular packages that are ES modules.

import { sha256 } from "@noble/hashes/sha2.js";
import { bytesToHex, utf8ToBytes } from "@noble/hashes/utils.js";
import { Chess } from "chess.js";
import { addBusinessDays, differenceInCalendarWeeks, format, formatDistance, parseISO } from "date-fns";
import Decimal from "decimal.js";
import { and, eq, gt } from "drizzle-orm";
import { QueryBuilder, integer, sqliteTable, text } from "drizzle-orm/sqlite-core";
import Fuse from "fuse.js";
import { enablePatches, produceWithPatches } from "immer";
import * as yaml from "js-yaml";
import { DummyDriver, Kysely, SqliteAdapter, SqliteIntrospector, SqliteQueryCompiler } from "kysely";
import { marked as toHtml } from "marked";
import { customRandom, nanoid as randomId } from "nanoid";
import { P, match } from "ts-pattern";
import { v4, v5, version } from "uuid";
import * as v from "valibot";
import { z } from "zod";

enablePatches();

export function chess() {
  const game = new Chess();
  for (const move of ["f3", "e5", "g4", "Qh4"]) game.move(move);
  return [game.fen(), game.isCheckmate(), game.history()];
}

export function dateFns() {
  const start = parseISO("2026-12-24T18:30:00+01:00");
  const end = addBusinessDays(start, 10);
  return [end, format(end, "PPPPp, RRRR-II"), formatDistance(start, end), differenceInCalendarWeeks(end, start)];
}

export const decimal = () => [
  new Decimal(0.1).plus(0.2),
  Decimal.sqrt(2),
  Decimal.ln(7),
  new Decimal(2.675).toFixed(2),
];

export function drizzle() {
  const lot = sqliteTable("lot", { title: text(), price: integer() });
  const isWanted = and(eq(lot.title, "lamp"), gt(lot.price, 3));
  return new QueryBuilder().select().from(lot).where(isWanted).limit(5).toSQL();
}

export const fuse = () => new Fuse(["desk lamp", "lamb", "table"], { includeMatches: true }).search("lmap");

export function immer() {
  const before = { lots: [{ price: 1 }], owner: { name: "Ann" } };
  const [after, patches] = produceWithPatches(before, (draft) => void draft.lots.unshift({ price: 2 }));
  return [before, after, patches, after.owner === before.owner, Object.isFrozen(after.lots)];
}

export function jsYaml() {
  const value = yaml.load("base: &a { n: 0x1f, x: .nan }\ncopy: *a\nday: 2026-03-01\ntext: >\n  two\n  lines\n");
  return [value, yaml.dump(value)];
}

export function kysely() {
  const database = new Kysely<{ lot: { title: string; price: number } }>({
    dialect: {
      createAdapter: () => new SqliteAdapter(),
      createDriver: () => new DummyDriver(),
      createIntrospector: (database) => new SqliteIntrospector(database),
      createQueryCompiler: () => new SqliteQueryCompiler(),
    },
  });
  const { sql, parameters } = database.selectFrom("lot").select("title").where("price", "in", [1, 2]).compile();
  return [sql, parameters];
}

export const marked = () => toHtml("# Ä *b*\n\n- [x] `<c>`\n- [d](http://e.example/ä)\n\n|f|g|\n|-|-:|\n|~~1~~|2|");

export function nanoid() {
  const counting = customRandom("abcdefgh", 8, (length) => new Uint8Array(length).fill(3));
  return [/^[\w-]{21}$/.test(randomId()), randomId() === randomId(), counting()];
}

export const nobleHashes = () => bytesToHex(sha256(utf8ToBytes("ä😀".repeat(50))));

export const tsPattern = () =>
  [{ bid: 7 }, ["a", "b"], null].map((value) =>
    match<unknown, unknown>(value)
      .with({ bid: P.number.gt(5).select() }, (bid) => bid)
      .with(P.array(P.string), (all) => all.join())
      .otherwise(() => "none"),
  );

export const uuid = () => [v5("https://ä.example/", v5.URL), version(v4())];

export function valibot() {
  const User = v.object({ mail: v.pipe(v.string(), v.trim(), v.email()), age: v.optional(v.number(), 18) });
  return [v.parse(User, { mail: " a@b.example " }), v.flatten(v.safeParse(User, { mail: "a", age: NaN }).issues!)];
}

export function zod() {
  const Lot = z.object({ link: z.url(), tags: z.array(z.enum(["old", "new"])).default([]) });
  const wrong = Lot.safeParse({ link: "nope", tags: [1] });
  return [Lot.parse({ link: "https://a.example" }), wrong.error?.issues, z.toJSONSchema(Lot)];
}
