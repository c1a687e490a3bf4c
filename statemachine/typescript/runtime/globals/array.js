// Replaces QuickJS's `Array.fromAsync`, which closes an iterator that has ended or failed, and doesn't wait for it.
// QuickJS has that function as bytecode, which no patch can correct.

const { asyncIterator, iterator } = Symbol;

/**
 * @this {any}
 * @param {any} items
 * @param {(item: unknown, index: number) => unknown} [map]
 * @param {unknown} [receiver]
 * @returns {Promise<unknown[]>}
 */
export async function fromAsync(items, map = undefined, receiver = undefined) {
  if (map !== undefined && typeof map !== "function") throw new TypeError("the mapper is not a function");
  const iterateAsync = items[asyncIterator];
  const iterate = iterateAsync ?? items[iterator] ?? null;
  const length = iterate === null ? Math.min(Math.max(Math.trunc(items.length) || 0, 0), Number.MAX_SAFE_INTEGER) : 0;
  const result = Reflect.construct(isConstructor(this) ? this : Array, iterate === null ? [length] : []);
  let count = 0;
  /** @type {(value: unknown) => void} */
  const add = (value) =>
    Object.defineProperty(result, count++, { value, writable: true, enumerable: true, configurable: true });
  if (iterate === null) {
    while (count < length) {
      const item = await items[count];
      add(map ? await Reflect.apply(map, receiver, [item, count]) : item);
    }
  } else {
    const open = () => Reflect.apply(iterate, items, []);
    const iterable = Object({ [iterateAsync ? asyncIterator : iterator]: open });
    for await (const item of iterable) add(map ? await Reflect.apply(map, receiver, [item, count]) : item);
  }
  result.length = count;
  return result;
}

// No built-in function is an instance of `AsyncFunction`.
Object.setPrototypeOf(fromAsync, Function.prototype);

/** Tells whether `new` accepts a value, without running any of its code. @param {any} value */
function isConstructor(value) {
  try {
    return Boolean(Reflect.construct(new Proxy(value, { construct: () => ({}) }), []));
  } catch {
    return false;
  }
}
