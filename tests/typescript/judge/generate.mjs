// Turns the files in `generators` into programs for the judge.
//
// A generator writes cases, each as the body of an async function, such as `return (-5n) < (-0.5);`. It exports:
//
// - `randomCase(random)`, which returns one case, or `fixedCases()`, which returns cases by their names, or both.
// - `PRELUDE`, if its cases need more helpers than `attempt`.
//
// Where the standard leaves a result open, or Node.js departs from it, a generator avoids the case and says why.

import { Random } from "./random.mjs";

/** @typedef {{ source: string, cases: Record<string, string> }} Program */

const CASES_PER_SEED = 20;
/** More seeds would make a module too large. */
const SEEDS_PER_PROGRAM = 50;

/** The standard defines the classes of errors, but not their messages. */
const ATTEMPT = `const attempt = (run) => { try { return run(); } catch (error) { return "throws " + error.name; } };`;

/**
 * Yields the programs of a generator.
 * @param {string} name
 * @param {string} seeds One seed, or a range such as "1-10".
 * @returns {AsyncGenerator<Program>}
 */
export async function* generate(name, seeds) {
  const { PRELUDE = "", fixedCases, randomCase } = await import(`./generators/${name}.mjs`);
  const [first, last = first] = seeds.split("-").map(Number);
  if (!(first <= last)) throw new Error(`"${seeds}" is no range of seeds, such as 1-10`);
  for (let start = first; start <= (randomCase ? last : first); start += SEEDS_PER_PROGRAM) {
    const cases = (start === first && fixedCases?.()) || {};
    for (let seed = start; randomCase && seed <= last && seed < start + SEEDS_PER_PROGRAM; seed++) {
      const random = new Random(seed);
      for (let at = 0; at < CASES_PER_SEED; at++) cases[`seed${seed}_${at}`] = randomCase(random);
    }
    const functions = Object.entries(cases).map(([key, body]) => `export async function ${key}() {\n${body}\n}`);
    yield { source: [ATTEMPT, PRELUDE, ...functions].join("\n"), cases };
  }
}
