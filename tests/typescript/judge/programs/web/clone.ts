import { thrown } from "./thrown";

class Point {
  x = 1;
}

export function cloneBuiltIns() {
  console.log(structuredClone([1n, -0, undefined, new Date(0), /a/gi, Object(1)]));
  console.log(structuredClone(new Map([[{ a: 1 }, new Set([new Point()])]])));
}

export function cloneCycle() {
  const old: Record<string, any> = { name: "a" };
  const copy = structuredClone(Object.assign(old, { self: old, twice: [old, old] }));
  return [copy === old, copy.self === copy, copy.twice[1] === copy];
}

export function cloneProperties() {
  const sparse = structuredClone(Object.assign([, 1, ,], { a: 2 }));
  const lookalikes = structuredClone([Object.create(Map.prototype), { [Symbol.toStringTag]: "Promise", a: 1 }]);
  return [
    sparse.length,
    { ...sparse },
    lookalikes,
    Object.keys(structuredClone(JSON.parse('{"__proto__": {"a": 1}}'))),
  ];
}

export function cloneErrors() {
  const copy = structuredClone(new RangeError("no", { cause: [1] }));
  return [copy instanceof RangeError, copy.message, copy.cause, Object.hasOwn(structuredClone(new Error()), "message")];
}

export function cloneBuffers() {
  const view = structuredClone(new Uint8Array([1, 2, 3]).subarray(1));
  const old = new Uint8Array([7]).buffer;
  const moved = structuredClone(old, { transfer: [old] });
  const { maxByteLength } = structuredClone(new ArrayBuffer(1, { maxByteLength: 4 }));
  return [view, view.buffer, moved, old.byteLength, thrown(() => structuredClone(old)), maxByteLength];
}

export const uncloneable = () =>
  [{ f() {} }, Symbol(), new WeakMap(), Promise.resolve(), new Proxy({}, {}), [].keys()].map((value) =>
    thrown(() => structuredClone(value)),
  );
