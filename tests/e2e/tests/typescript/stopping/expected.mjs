// Runs random workflows with the promises of Node.js and a simulated clock, until a function returns. No run has stopped
// before that, so this file knows no rule of stopping. Prints the events, and the notes that precede each of them.

import { setImmediate as runJobs } from "node:timers/promises";

import { program, randomFrom } from "./program.mjs";

async function record(seed) {
  const [random, notes, events, timers, fetches] = [randomFrom(seed), [], [], [], []];
  let now = Date.UTC(2030, 0);
  const after = (ms, listener) => new Promise((fire) => timers.push({ due: now + ms, fire, listener }));
  async function run(name, seed, depth) {
    await after(0);
    const world = {
      now: () => now,
      note: (text) => void notes.push(text),
      sleep: after,
      setTimeout: (fire, ms) => timers.push({ due: now + ms, fire }),
      fetch: (url) => new Promise((resolve) => fetches.push({ url, resolve })),
      waitFor: (ms) => after(ms, name),
      undo() {},
      atEnd() {},
      run,
    };
    return program(world, name, seed, depth);
  }

  run("it", seed, 4);
  for (;;) {
    await runJobs();
    const end = notes.findIndex((text) => text.includes('"returns"'));
    if (end >= 0) return { seed, events, notes: notes.slice(0, end + 1) };
    timers.sort((a, b) => a.due - b.due);
    const [listening, noted] = [timers.findIndex(({ listener }) => listener === "it"), notes.length];
    if (timers[0]?.due === now) {
      timers.shift().fire();
    } else if (listening >= 0 && random(3) === 0) {
      events.push({ noted, value: noted });
      timers.splice(listening, 1)[0].fire(noted);
    } else if (fetches.length && (!timers.length || random(2))) {
      const [[{ url, resolve }], status] = [fetches.splice(random(fetches.length), 1), random(4) ? 200 : 404];
      events.push({ noted, url, status });
      resolve({ status, ok: status === 200 });
    } else {
      events.push({ noted, ms: timers[0].due - now });
      now = timers[0].due;
    }
  }
}

const cases = [];
for (let seed = 1; seed <= Number(process.argv[2]); seed++) cases.push(await record(seed));
console.log(JSON.stringify(cases));
