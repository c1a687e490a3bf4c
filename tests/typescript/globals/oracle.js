// Checks that Node.js gives the values that `cases.js` expects of the engine: `node oracle.js`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { formatWithOptions } from "node:util";

import { cases } from "./cases.js";

process.env.TZ = "UTC";

const format = (...values) => formatWithOptions({ compact: true, breakLength: Infinity, depth: 4 }, ...values);

for (const [name, all] of Object.entries(cases)) {
  for (const [compute, expected] of all) test(name, () => assert.deepEqual(compute(format), expected, `${compute}`));
}
