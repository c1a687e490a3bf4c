class Point {
  x = 1;
}

export function logPlaceholders() {
  console.log("%s: %d, %i, %f, %j, %O%c %% %s", "a", "1.5", 1.5, "2.5x", { a: 1 }, "b", "color");
  console.log("100%% %s");
  console.log();
}

export function logValues() {
  console.log("a", 1, 2n, null, undefined, Symbol("s"), ["b"]);
  console.log({ a: {}, "b-c": [], 1: "it's\n", d: "'\"", e: '\\"' });
  console.log(new Point(), Point, logValues, [() => {}], async function wait() {});
  console.log(new Uint8Array([1, 2]), new Set(), new Date(NaN));
  console.log({
    get a() {
      throw new Error("called");
    },
  });
}

export function logLimits() {
  console.log([[[[[[1]]]]]]);
  console.log(Array(102).fill(0));
}
