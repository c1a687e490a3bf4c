// Checks that TypeScript means in a service what it means for tsc and Node.js: `node judge.mjs [NAME…]`.
//
// A program is `programs/NAME.ts`, or a folder `programs/NAME` with `main.ts`. It can import the packages of
// tests/tools. A folder's own tsconfig.json replaces the one beside this file. tsc checks the types, unless the name
// contains "packages".
//
// NAME can also stand for `generators/NAME.mjs`, which writes programs for the seeds in JUDGE_SEEDS (generate.mjs).
//
// Each exported function is a case. It runs in Node.js, and as one request of a built module, with the default fuel.
// Both must return and log the same, and neither may throw. REPLICATOR names another program than the release build.

import { spawnSync } from "node:child_process";
import fs from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";

import { generate } from "./generate.mjs";
import { compile } from "./tsc.mjs";

/** @typedef {Record<string, { value?: string, logs?: string[], error?: string }>} Outcomes By the names of cases. */
/** @typedef {import("./generate.mjs").Program} Program */

const HERE = import.meta.dirname;
const ROOT = path.join(HERE, "../../..");
const PROGRAMS = path.join(HERE, "programs");
const TARGET = path.resolve(ROOT, process.env.CARGO_TARGET_DIR ?? "target");
const REPLICATOR = process.env.REPLICATOR ?? path.join(TARGET, "release/replicator");
const SEEDS = process.env.JUDGE_SEEDS || "1-10";
/** One fault can fail thousands of generated cases, so only the shortest are printed. */
const PRINTED_FAILURES_MAX = 40;

const stems = (/** @type {string[]} */ files) => files.map((file) => path.parse(file).name);
const generators = stems(fs.readdirSync(path.join(HERE, "generators")));
const names = stems(process.argv.length > 2 ? process.argv.slice(2) : [...fs.readdirSync(PROGRAMS), ...generators]);
const scratch = fs.realpathSync(fs.mkdtempSync(path.join(tmpdir(), "judge-")));
fs.symlinkSync(path.join(ROOT, "tests/tools/node_modules"), path.join(scratch, "node_modules"));
const failed = [];
for (const name of names) if (!(await judge(name))) failed.push(name);
if (failed.length === 0) {
  fs.rmSync(scratch, { recursive: true });
} else {
  const command = `REPLICATOR=${REPLICATOR} JUDGE_SEEDS=${SEEDS} node tests/typescript/judge/judge.mjs ${failed.join(" ")}`;
  console.log(`The files are in ${scratch}. To repeat: ${command}`);
  process.exitCode = 1;
}

/** Prints the verdict on a program or a generator, and returns whether it has passed. @param {string} name */
async function judge(name) {
  try {
    const failures = [];
    let count = 0;
    for await (const generated of generators.includes(name) ? generate(name, SEEDS) : [undefined]) {
      const expected = runInNode(copyProgram(name, "node", generated), generated);
      const cases = Object.keys(expected);
      if (cases.length === 0) throw new Error("it exports no function");
      const actual = runInModule(copyProgram(name, "module", generated), cases);
      count += cases.length;
      for (const key of cases) {
        if (!("error" in expected[key]) && describe(expected[key]) === describe(actual[key])) continue;
        const source = generated ? `${generated.cases[key]}\n` : "";
        failures.push(`FAIL ${name}.${key}\n${source}${contrast(expected[key], actual[key])}`);
      }
    }
    failures.sort((a, b) => a.length - b.length);
    for (const failure of failures.slice(0, PRINTED_FAILURES_MAX)) console.log(failure);
    console.log(`${name}: ${count - failures.length} of ${count} cases are equal`);
    return failures.length === 0;
  } catch (error) {
    console.log(`FAIL ${name}: ${error instanceof Error ? error.message : error}`);
    return false;
  }
}

/**
 * Returns a new folder with a program. Each side has its own, so that the module gets none of tsc's output.
 * @type {(name: string, side: string, generated?: Program) => string}
 */
function copyProgram(name, side, generated) {
  const [source, folder] = [path.join(PROGRAMS, name), path.join(scratch, side, name)];
  fs.cpSync(path.join(HERE, "tsconfig.json"), path.join(folder, "tsconfig.json"));
  fs.writeFileSync(path.join(folder, "package.json"), '{ "type": "module" }');
  if (generated) fs.writeFileSync(path.join(folder, side === "node" ? "main.js" : "main.ts"), generated.source);
  else if (fs.existsSync(source)) fs.cpSync(source, folder, { recursive: true });
  else fs.cpSync(`${source}.ts`, path.join(folder, "main.ts"));
  return folder;
}

/** A generated program has no types, so it needs no tsc. @type {(folder: string, generated?: Program) => Outcomes} */
function runInNode(folder, generated) {
  const imports = JSON.stringify(generated ? {} : compile(folder));
  return run(process.execPath, [path.join(HERE, "node.mjs"), path.join(folder, "main.js"), imports]);
}

/** @type {(folder: string, cases: string[]) => Outcomes} */
function runInModule(folder, cases) {
  fs.cpSync(path.join(HERE, "service"), folder, { recursive: true });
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
  const limits = { maxBuffer: 1 << 28, timeout: 300_000 };
  const { status, stdout, stderr, error } = spawnSync(program, args, { env, encoding: "utf8", ...limits });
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
