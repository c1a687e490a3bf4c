// The module "replicator/test". `test.d.ts` describes it, and the crate `replicator-typescript` runs it.

export { expect } from "./expect.js";
export { test } from "./runner.js";
export { recorded, start } from "./service.js";
