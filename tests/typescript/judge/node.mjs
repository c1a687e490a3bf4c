// Runs the cases of a compiled program in Node.js, and prints their outcomes: `node node.mjs main.js IMPORTS`.

import { register } from "node:module";
import { pathToFileURL } from "node:url";
import { formatWithOptions } from "node:util";

import { show } from "./service/judge-show.mjs";

const [main, imports] = process.argv.slice(2);
register("./resolve.mjs", import.meta.url, { data: JSON.parse(imports) });

/** @type {string[]} */
let logs = [];
// A service logs each value on one line.
console.log = (...values) =>
  void logs.push(formatWithOptions({ compact: true, breakLength: Infinity, depth: 4 }, ...values));

/** @type {import("./judge.mjs").Outcomes} */
const outcomes = {};
for (const [name, run] of Object.entries(await import(pathToFileURL(main).href))) {
  if (typeof run !== "function") continue;
  logs = [];
  try {
    outcomes[name] = { value: show(await run()), logs };
  } catch (error) {
    outcomes[name] = { error: String(error) };
  }
}
process.stdout.write(JSON.stringify(outcomes));
