// Random workflows. They use only `world`, so the same code runs in a module and in Node.js.
//
// Each note is `[RUN, WHAT, DETAIL]`. The children of the run `it` have names such as `it.3`.

export const randomFrom = (seed) => (below) => ((seed = (Math.imul(seed, 1664525) + 1013904223) >>> 0) >>> 12) % below;

export async function program(world, run, seed, depth) {
  const [random, steps] = [randomFrom(seed * 7919), []];
  const note = (what, detail = null) => world.note(JSON.stringify([run, what, detail]));
  let [names, isListening] = [0, false];

  function addCleanUp(name) {
    const [kind, pauses] = [random(2) ? "undo" : "atEnd", random(2)];
    note(kind, name);
    world[kind](async () => {
      note("cleans", name);
      if (pauses) await world.sleep(1_000);
      await world.fetch(`https://a.example/undo?${name}`, { method: "POST" });
      note("cleaned", name);
    });
  }
  const waits = [
    () => world.sleep(1 + random(100_000)).then(() => note("woke")),
    () => new Promise((resolve) => world.setTimeout(resolve, 1 + random(100_000))).then(() => note("woke")),
    (name) => world.fetch(`https://a.example/read?${name}`).then(() => note("woke")),
    async () => {
      if (isListening) return waits[0]();
      isListening = true;
      note("woke", await world.waitFor(1 + random(100_000)));
      isListening = false;
    },
    async (name) => {
      note("sends", name);
      const response = await world.fetch(`https://a.example/pay?${name}`, { method: "POST" });
      note("answered", name);
      if (!response.ok) throw new Error("declined");
      addCleanUp(name);
      return response.status;
    },
  ];
  const some = (depth) => Array.from({ length: 2 + random(2) }, () => step(depth));
  const compounds = [
    (depth) => Promise.all(some(depth)),
    (depth) => Promise.race(some(depth)),
    (depth) => Promise.any(some(depth)).catch((error) => error.errors.length),
    async (depth) => (await Promise.allSettled(some(depth))).map(({ status }) => status),
    async (depth) => [await step(depth), await step(depth).catch(() => step(depth))],
    (depth, name) => world.run(name, random(1_000_000), depth),
  ];
  function step(depth) {
    const name = `${run}.${names++}`;
    const result = depth ? compounds[random(6)](random(depth), name) : waits[Math.min(4, random(7))](name);
    const [onValue, onError] = [(value) => note("step", [name, world.now(), value]), (e) => note("caught", e.message)];
    steps.push(result.then(onValue, onError));
    return result;
  }
  note("begins");
  const result = JSON.stringify([await step(depth).catch(String), await step(depth).catch(String)]);
  // Some functions wait for the losers of their races, and the others leave them behind.
  if (random(2)) for (const other of steps) await other;
  note("returns");
  return result;
}
