// `JSON.stringify`, at the limits of the engine's fast path for plain data.

function attempt(value: unknown): unknown {
  try {
    return JSON.stringify(value);
  } catch (error) {
    return (error as Error).name;
  }
}

export function jsonOfPrimitives() {
  const long = "x".repeat(600);
  const texts = ["", "ü", "€", "😀", "\ud800", "a\udc00", '"', "\\", "\n\x00\x1f\x7f", "\u2028", long + long + '"', long.slice(9)];
  const numbers = [0, -0, -(2 ** 31), 2 ** 31, 0.1, 1e21, 1e-7, 2 ** 53, NaN, -Infinity];
  const values = [...texts, ...numbers, true, false, null, undefined, 1n, Symbol(), () => 1];
  const keys = texts.map((text) => ({ [text]: "ü€" }));
  return [...values.flatMap((value) => [value, [value], { value, after: 1 }]), ...keys].map(attempt);
}

export function jsonOfProperties() {
  class Account {
    #secret = 1;
    name = "ann";
    get inherited() {
      return this.#secret;
    }
  }
  const deleted: Record<string, number> = { a: 1, b: 2, c: 3 };
  delete deleted.a;
  deleted.a = 4;
  const indexes = [{ b: 1, 2: 1, 1: 1 }, { b: 1, 4294967294: 1 }, { b: 1, 4294967295: 1, "-1": 1, "01": 1 }];
  const hidden = Object.defineProperty({ [Symbol()]: 1, a: 1 }, "b", { value: 2 });
  const bare = Object.assign(Object.create(null), { a: {} });
  return [new Account(), deleted, ...indexes, hidden, bare, Object.create({ a: 1 }), Object.freeze({ a: [] }), Math].map(attempt);
}

export function jsonOfArraysAndOtherObjects() {
  const longer = [1];
  longer.length = 3;
  const holed = [1, 2, 3];
  Reflect.deleteProperty(holed, 1);
  const arrays = [longer, holed, new Array(2), Object.assign([1], { name: 1 }), Object.freeze([1, [2]])];
  const inheriting = Object.setPrototypeOf(Object.assign([0], { length: 2 }), [5, 6]);
  const others = [new Date(0), new Map([[1, 2]]), Uint8Array.of(1), Object(1), Object("a"), new Error("a"), new Proxy([1], {})];
  return [...arrays, inheriting, ...others, Object.create(Array.prototype)].map((value) => attempt([value]));
}

export function jsonRunsTheScriptsCodeOnce() {
  const calls: string[] = [];
  const getter = Object.defineProperty({}, "a", { enumerable: true, get: () => calls.push("getter") });
  const converted = Object.create({ toJSON: (key: string) => calls.push(key) });
  const trap = new Proxy({}, { get: (_, key) => void calls.push(String(key)) });
  const texts = [getter, converted, Object.create(trap), Object.assign([], { toJSON: () => 7 })].map((value) => attempt({ first: 1, value }));
  Object.defineProperty(Array.prototype, "toJSON", { value: () => "list", configurable: true });
  texts.push(attempt({ list: [1] }));
  Reflect.deleteProperty(Array.prototype, "toJSON");
  return [texts, calls];
}

export function jsonOfCyclesAndDeepValues() {
  const shared = { a: 1 };
  const cycle: unknown[] = [shared];
  cycle.push({ cycle });
  const nest = (depth: number): unknown => (depth === 0 ? shared : [nest(depth - 1)]);
  return [[shared, shared], cycle, nest(62), nest(63), nest(64), nest(100)].map(attempt);
}
