// Random workflows. They use only `world`, so the same code runs in a module and in Node.js.

export const randomFrom = (seed) => (below) => ((seed = (Math.imul(seed, 1664525) + 1013904223) >>> 0) >>> 12) % below;

export async function program(world, seed, depth) {
  const random = randomFrom(seed * 7919);
  let [names, isListening] = [0, false];
  const waits = [
    () => world.sleep(1 + random(100_000)).then(() => "slept"),
    () => new Promise((resolve) => world.setTimeout(resolve, 1 + random(100_000), "timed out")),
    async () => {
      const response = await world.fetch(`https://a.example/?${seed}-${names++}`, { method: "POST" });
      if (!response.ok) throw new Error(`status ${response.status}`);
      return (await response.json()).value;
    },
    async () => {
      if (isListening) return "busy";
      isListening = true;
      return world.waitFor(1 + random(100_000)).finally(() => (isListening = false));
    },
  ];
  const some = (depth) => Array.from({ length: 2 + random(2) }, () => step(depth));
  const compounds = [
    (depth) => Promise.all(some(depth)),
    (depth) => Promise.race(some(depth)),
    (depth) => Promise.any(some(depth)).catch((error) => error.errors.length),
    async (depth) => (await Promise.allSettled(some(depth))).map(({ status }) => status),
    async (depth) => [await step(depth), await step(depth).catch(String)],
    (depth) => world.run(random(1_000_000), depth),
  ];
  async function step(depth) {
    const [name, before] = [`${seed}-${names++}`, world.count()];
    let result;
    try {
      return (result = await (depth ? compounds[random(compounds.length)](random(depth)) : waits[random(4)]()));
    } finally {
      world.note(JSON.stringify([name, before, world.now(), result]));
    }
  }
  return JSON.stringify([await step(depth).catch(String), await step(depth).catch(String)]);
}
