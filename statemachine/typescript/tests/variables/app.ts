// A service that keeps a number outside its tables, in many ways.
import { configuration, request, service, t } from "replicator";

import { count } from "./counter.cjs";

const config = configuration({ list: t.list(t.int) });

function memo() {
  let value = 0;
  return (next: number) => (value += next);
}

function counter() {
  let calls = 0;
  return request({}, t.int, () => ++calls);
}

function* numbers() {
  for (let number = 0; ; number++) yield number;
}

class Settings {
  static latest = 0;
}

class Box {
  #content = 0;
  add(number: number) {
    return (this.#content += number);
  }
}

let [text, setByInit] = ["a".repeat(1000), 0];
const KEY = Symbol();
const [remember, box, weak, generator] = [memo(), new Box(), new WeakMap([[Box, 0]]), numbers()];
const [symbolic, floats, date, iterator] = [{ [KEY]: 0 }, new Float64Array(1000), new Date(0), [1, 2, 3].values()];
const bound = Array.prototype.push.bind([]);
const proxy = new Proxy({ number: 0 }, {});
const helper = Object.assign(() => 0, { number: 0 });
const long = Array.from({ length: 20_000 }, () => ({ number: 0 }));
const [keys, url, { resolve }] = [new Map([[0, 0]]), new URL("https://a.example"), Promise.withResolvers()];
const headers = new Headers();
const [WORD, BASE] = [/\w/g, new URL("https://a.example/?b=c")];
const EUROS = new Intl.NumberFormat("de", { style: "currency", currency: "EUR" });
const [DAYS, ORDER] = [new Intl.DateTimeFormat("fr"), new Intl.Collator("sv")];
Reflect.set(globalThis, "known", []);

/** The ways, by the names that the engine reports. */
export const WAYS: Record<string, (number: number) => unknown> = {
  "app.ts: text": (number) => (text = text.slice(1) + number),
  "app.ts: value (in remember)": (number) => remember(number),
  "app.ts: Settings": (number) => (Settings.latest = number),
  "app.ts: WORD": () => WORD.test("ab"),
  "app.ts: box": (number) => box.add(number),
  "app.ts: weak": (number) => weak.set(Box, number),
  "app.ts: generator": () => generator.next(),
  "app.ts: symbolic": (number) => (symbolic[KEY] = number),
  "app.ts: floats": (number) => (floats[999] = number),
  "app.ts: date": (number) => date.setTime(number),
  "app.ts: iterator": () => iterator.next(),
  "app.ts: bound": (number) => bound(number),
  "app.ts: proxy": (number) => (proxy.number = number),
  "app.ts: helper": (number) => (helper.number = number),
  "app.ts: long": (number) => (long[19_999].number = number),
  "app.ts: keys": (number) => keys.set(number, 0).delete(0),
  "app.ts: headers": (number) => headers.set("number", `${number}`),
  "app.ts: url": (number) => url.searchParams.set("number", `${number}`),
  "app.ts: resolve": (number) => resolve(number),
  "app.ts: import.meta": (number) => Reflect.set(import.meta, "number", number),
  "counter.cjs: total": (number) => count(number),
  "the configuration": (number) => config().list.push(number),
  "globalThis.Math": (number) => Reflect.set(Math, "number", number),
  "globalThis.known": (number) => Reflect.get(globalThis, "known").push(number),
  "globalThis.added": (number) => Reflect.set(globalThis, "added", number),
  "late.ts: all (a request imports it)": () => import("./late"),
};

export default service({
  app: "variables",
  init: () => void (setByInit = generator.next().value ?? 1),
  methods: {
    keep: request({ way: t.string }, async (_, { way }) => void (await WAYS[way](7))),
    count: counter(),
    read: request({}, t.json, () => [
      ["ab".replace(WORD, ""), BASE.searchParams.get("b"), setByInit, text.at(-1) ?? "", box.add(0.5) + box.add(-0.5)],
      [typeof memo.prototype, Math.hypot(3, 4), structuredClone([...keys]), floats.buffer.byteLength],
      [EUROS.format(-1234), DAYS.format(0), ORDER.compare("a", "b"), "a".localeCompare("b", "pl")],
    ]),
  },
});
