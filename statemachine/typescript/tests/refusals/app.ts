// Each way changes something, and then the request refuses. Most hide the change from a look at the method alone.
import { query, refuse, request, service, sql, t, timer } from "replicator";

let count = 0;
const object: { value?: number } = { value: 0 };
const [list, bytes, map, date, pattern] = [[1, 2], new Uint8Array(1), new Map<number, number>(), new Date(0), /a/g];
const counter = new (class {
  #value = 0;
  add(): number {
    return ++this.#value;
  }
})();
const sly = {
  get value(): number {
    return ++count;
  },
  toString: (): string => String(++count),
};
const proxy = new Proxy(object, { has: () => ++count > 0 });
const generator = (function* (): Generator<number> {
  for (let next = 0; ; next++) yield next;
})();
const iterator = [1, 2, 3].values();
const iterable = { [Symbol.iterator]: (): Iterator<number> => iterator };
const push = list.push.bind(list);
const increment = (): number => ++count;
const nest = (depth: number): number => (depth ? nest(depth - 1) : increment());

export const ways: Record<string, () => unknown> = {
  nothing: () => sql`select count(*) from note`.one(t.int),
  variable: increment,
  property: () => (object.value = 1),
  deletion: () => delete object.value,
  element: () => (bytes[0] = 1),
  privateField: () => counter.add(),
  builtIn: () => list.reverse(),
  assign: () => Object.assign(object, { value: 2 }),
  map: () => map.set(1, 1),
  date: () => date.setTime(1),
  lastIndex: () => pattern.test("a"),
  getter: () => sly.value,
  conversion: () => [sly].join(),
  proxy: () => "value" in proxy,
  generator: () => generator.next(),
  spread: () => [...iterable],
  construction: () => new Set(iterable),
  bound: () => push(3),
  callback: () => list.some(increment),
  afterManyCalls: () => nest(100),
  promise: () => Promise.resolve().then(increment),
  insert: () => sql`insert into note (text) values ('a') returning id`.one(t.int),
};

const change = request({ way: t.string, refuses: t.boolean }, (_, { way, refuses }) => {
  ways[way]?.();
  if (refuses) refuse("no");
});

const later = timer({}, () => void increment());
const schedule = request({}, (cx) => {
  cx.after(0, later, {});
  refuse("no");
});

// A query leaves no changes, so it may advance the iterators.
const state = query({}, t.string, () => {
  const next = [counter.add(), generator.next(), iterator.next()];
  const tables = sql`select * from note, sqlite_sequence`.arrays();
  return JSON.stringify([count, object, list, bytes, map.size, date, pattern.lastIndex, next, tables]);
});

export default service({ app: "refusals", methods: { change, schedule, state }, timers: { later } });
