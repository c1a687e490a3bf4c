// Checks that TypeScript means in a service what it means for tsc and Node.js: `node judge.mjs [NAME…]`.
//
// A program is `programs/NAME.ts`, or a folder `programs/NAME` with `main.ts`. It can import the packages of
// tests/tools. A folder's own tsconfig.json replaces the one beside this file. tsc checks the types, unless the name
// contains "packages". If it contains "workflow", the service has the globals of workflows.
//
// Each exported function is a case. It runs in Node.js, and as one request of a built module, with the default fuel.
// Both must return and log the same, and neither may throw. REPLICATOR names another program than the release build.

import { spawnSync } from "node:child_process";
import fs from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";

import { compile } from "./tsc.mjs";

/** @typedef {Record<string, { value?: string, logs?: string[], error?: string }>} Outcomes By the names of cases. */

const HERE = import.meta.dirname;
const ROOT = path.join(HERE, "../../..");
const PROGRAMS = path.join(HERE, "programs");
const TARGET = path.resolve(ROOT, process.env.CARGO_TARGET_DIR ?? "target");
const REPLICATOR = process.env.REPLICATOR ?? path.join(TARGET, "release/replicator");

const names = process.argv.length > 2 ? process.argv.slice(2) : fs.readdirSync(PROGRAMS);
const scratch = fs.realpathSync(fs.mkdtempSync(path.join(tmpdir(), "judge-")));
fs.symlinkSync(path.join(ROOT, "tests/tools/node_modules"), path.join(scratch, "node_modules"));
const failed = names.map((name) => path.basename(name, ".ts")).filter((name) => !judge(name));
if (failed.length === 0) {
  fs.rmSync(scratch, { recursive: true });
} else {
  console.log(`The files are in ${scratch}. To repeat: node tests/typescript/judge/judge.mjs ${failed.join(" ")}`);
  process.exitCode = 1;
}

/** Prints the verdict on a program, and returns whether it has passed. @param {string} name */
function judge(name) {
  try {
    const expected = runInNode(copyProgram(name, "node"));
    const cases = Object.keys(expected);
    if (cases.length === 0) throw new Error("it exports no function");
    const actual = runInModule(copyProgram(name, "module"), cases);
    const wrong = cases.filter((key) => "error" in expected[key] || describe(expected[key]) !== describe(actual[key]));
    for (const key of wrong) console.log(`FAIL ${name}.${key}\n${contrast(expected[key], actual[key])}`);
    console.log(`${name}: ${cases.length - wrong.length} of ${cases.length} cases are equal`);
    return wrong.length === 0;
  } catch (error) {
    console.log(`FAIL ${name}: ${error instanceof Error ? error.message : error}`);
    return false;
  }
}

/**
 * Returns a new folder with a program. Each side has its own, so that the module gets none of tsc's output.
 * @type {(name: string, side: string) => string}
 */
function copyProgram(name, side) {
  const [source, folder] = [path.join(PROGRAMS, name), path.join(scratch, side, name)];
  fs.cpSync(path.join(HERE, "tsconfig.json"), path.join(folder, "tsconfig.json"));
  fs.writeFileSync(path.join(folder, "package.json"), '{ "type": "module" }');
  if (fs.existsSync(source)) fs.cpSync(source, folder, { recursive: true });
  else fs.cpSync(`${source}.ts`, path.join(folder, "main.ts"));
  return folder;
}

/** @type {(folder: string) => Outcomes} */
function runInNode(folder) {
  const imports = JSON.stringify(compile(folder));
  return run(process.execPath, [path.join(HERE, "node.mjs"), path.join(folder, "main.js"), imports]);
}

/** @type {(folder: string, cases: string[]) => Outcomes} */
function runInModule(folder, cases) {
  fs.cpSync(path.join(HERE, "service"), folder, { recursive: true });
  if (path.basename(folder).includes("workflow")) {
    fs.appendFileSync(path.join(folder, "app.ts"), 'export { workflow } from "replicator";');
  }
  fs.writeFileSync(path.join(folder, "judge-cases.json"), JSON.stringify(cases));
  const { tests } = run(REPLICATOR, ["test", "--output", "json", path.join(folder, "app.test.ts")]);
  return JSON.parse(tests[0].logs.at(-1));
}

/**
 * Runs a program that prints JSON.
 * @param {string} program
 * @param {string[]} args
 */
function run(program, args) {
  const env = { ...process.env, TZ: "UTC", LC_ALL: "en_US.UTF-8" };
  const { status, stdout, stderr, error } = spawnSync(program, args, { env, encoding: "utf8", maxBuffer: 1 << 28 });
  if (status !== 0) throw new Error(`${path.basename(program)} has failed: ${error ?? stderr + stdout}`);
  return JSON.parse(stdout);
}

/** @param {Outcomes[string]} outcome */
function describe({ value, logs, error }) {
  return error === undefined ? `${value}${logs?.length ? `, logs ${JSON.stringify(logs)}` : ""}` : `throws ${error}`;
}

/**
 * Shows two outcomes around their first difference.
 * @type {(expected: Outcomes[string], actual: Outcomes[string]) => string}
 */
function contrast(expected, actual) {
  const [node, module] = [describe(expected), describe(actual)];
  let same = 0;
  while (same < node.length && node[same] === module[same]) same++;
  const excerpt = (/** @type {string} */ text) => (same > 150 ? `…${text.slice(same - 150)}` : text).slice(0, 500);
  return `  Node.js: ${excerpt(node)}\n  module:  ${excerpt(module)}`;
}
