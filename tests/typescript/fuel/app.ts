// The jobs whose fuel docs/guide/typescript.md lists. Their inputs are made during the build, and cost no fuel.

import Decimal from "decimal.js";
import { jwtVerify, SignJWT } from "jose";
import { DateTime } from "luxon";
import { marked } from "marked";
import Papa from "papaparse";
import { request, service, sql, t } from "replicator";
import { z } from "zod";

import { SIGNED } from "../judge/programs/token-packages/signed.mjs";

const items = Array.from({ length: 1000 }, (_, at) => ({
  name: `${((at * 7919) % 1000).toString(36)} Müller`,
  cents: at * 137,
}));
const [json, csv] = [JSON.stringify(items), Papa.unparse(items)];
const markdown =
  "## A title\n\nSome *words* with a [link](https://a.example), and more of them.\n\n- a list\n- its end\n\n".repeat(
    102,
  );
const Item = t.object("Item", { name: t.string, cents: t.int });
const Checked = z.array(z.object({ name: z.string().min(1), cents: z.int() }));

const jobs: Record<string, () => unknown> = {
  loop() {
    let sum = 0;
    for (let turn = 0; turn < 100_000; turn++) sum += turn % 7;
    return sum;
  },
  insert: () => items.map(({ name, cents }) => sql`insert into item (name, cents) values (${name}, ${cents})`.run()),
  select: () => sql`select * from item`.all(Item),
  sum: () => sql`select sum(cents) from item`.one(t.int),
  json: () => JSON.parse(json),
  zod: () => Checked.parse(items),
  papaparse: () => Papa.parse(csv, { header: true }),
  decimal: () => items.map(({ cents }) => new Decimal(cents).times("1.19").toFixed(2)),
  luxon: () =>
    items.slice(0, 100).map(({ cents }) => DateTime.fromSeconds(cents * 1e5, { zone: "Europe/Berlin" }).toISO()),
  marked: () => marked.parse(markdown),
  amounts() {
    const euros = new Intl.NumberFormat("de", { style: "currency", currency: "EUR" });
    return items.map(({ cents }) => euros.format(cents / 100));
  },
  sort: () => items.map(({ name }) => name).sort(new Intl.Collator("de").compare),
};
for (const [alg, { key, token }] of Object.entries(SIGNED)) {
  jobs[`verify_${alg}`] = () => jwtVerify(token, { ...key, d: undefined });
  if (key.kty !== "RSA") jobs[`sign_${alg}`] = () => new SignJWT({}).setProtectedHeader({ alg }).sign(key);
}

export default service({
  app: "fuel",
  methods: {
    jobs: request({}, t.list(t.string), () => Object.keys(jobs)),
    run: request({ job: t.string }, async (_, { job }) => void (await jobs[job]())),
  },
});
