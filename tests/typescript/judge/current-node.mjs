// Finds the Node.js that gives the expected results, and ends the process if there is none. An old version would have
// faults of its own, and other locale data.
//
// JUDGE_NODE can name the program. Otherwise it is the one that tests/install.sh has installed, or the running one.

import { spawnSync } from "node:child_process";
import fs from "node:fs";
import path from "node:path";

const VERSION_MIN = 26;

const target = path.resolve(import.meta.dirname, "../../..", process.env.CARGO_TARGET_DIR ?? "target");
const installed = path.join(target, "tools/current-node/bin/node");

export const NODE = process.env.JUDGE_NODE || (fs.existsSync(installed) ? installed : process.execPath);

const version = spawnSync(NODE, ["--print", "process.versions.node"], { encoding: "utf8" }).stdout;
if (!(parseInt(version) >= VERSION_MIN)) {
  console.error(
    `The judge needs Node.js ${VERSION_MIN}, which ${NODE} isn't. Run tests/install.sh, or set JUDGE_NODE.`,
  );
  process.exit(1);
}
