// Runs random workflows with the promises of Node.js and a simulated clock. Prints each one's events, effects and result.

import { setImmediate as runJobs } from "node:timers/promises";

import { program, randomFrom } from "./program.mjs";

async function record(seed) {
  const [random, notes, events, children] = [randomFrom(seed), [], [], []];
  let [now, timers, fetches, result] = [Date.UTC(2030, 0), [], [], undefined];
  const returned = new Map();
  const after = (run, ms, fire) => timers.push({ run, due: now + ms, fire });

  function start(seed, depth, done) {
    const run = {};
    const world = {
      now: () => now,
      count: () => notes.length,
      note: (text) => notes.push(text),
      sleep: (ms) => new Promise((resolve) => after(run, ms, resolve)),
      setTimeout: (callback, ms, value) => after(run, ms, () => callback(value)),
      fetch: (url) => new Promise((resolve) => fetches.push({ run, url, resolve })),
      waitFor: (ms) => new Promise((resolve) => timers.push({ run, due: now + ms, fire: resolve, listens: true })),
      run: (seed, depth) =>
        new Promise((resolve) => children.push([seed, depth, (value) => after(run, 0, () => resolve(value))])),
    };
    program(world, seed, depth).then((value) => returned.set(run, () => done(value)));
    return run;
  }

  const root = start(seed, 4, (value) => (result = value));
  for (;;) {
    await runJobs();
    for (const [run, done] of returned) {
      if (fetches.some((fetch) => fetch.run === run)) continue;
      returned.delete(run);
      run.hasEnded = true;
      done();
    }
    if (children.length) {
      start(...children.shift());
      continue;
    }
    timers = timers.filter(({ run }) => !run.hasEnded && !returned.has(run));
    timers.sort((a, b) => a.due - b.due);
    const listening = timers.findIndex(({ run, listens }) => listens && run === root);
    const [isDue, value] = [timers[0]?.due === now, random(100)];
    if (!isDue && listening >= 0 && random(3) === 0) {
      events.push({ signal: value }, { ms: 0 });
      timers.splice(listening, 1)[0].fire(value);
    } else if (!isDue && fetches.length && (!timers.length || random(2))) {
      const [[{ url, resolve }], status] = [fetches.splice(random(fetches.length), 1), random(4) ? 200 : 404];
      events.push({ url, status, value });
      resolve({ status, ok: status === 200, json: async () => ({ value }) });
    } else if (timers.length) {
      const { due, fire } = timers.shift();
      events.push({ ms: due - now });
      now = due;
      fire();
    } else return { seed, events, notes, result };
  }
}

const cases = [];
for (let seed = 1; seed <= Number(process.argv[2]); seed++) cases.push(await record(seed));
console.log(JSON.stringify(cases));
