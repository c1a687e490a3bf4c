// The module "replicator/workflows". ../../replicator.d.ts documents it.

import "./index.js";

import { Declaration } from "../functions.js";
import { t } from "../types.js";

export { Cancelled } from "../errors.js";
export { signal } from "../functions.js";

/** @type {(args: import("../functions.js").Fields, ...rest: unknown[]) => Declaration} */
export function workflow(args, ...rest) {
  if (rest.length > 2 || typeof rest.at(-1) !== "function")
    throw new TypeError("workflow() takes the arguments, optionally the result's type, and last a function");
  return new Declaration("workflow", args, rest.length === 2 ? rest[0] : t.void, rest.at(-1));
}
