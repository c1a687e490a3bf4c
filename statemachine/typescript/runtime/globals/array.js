// Replaces QuickJS's `Array.fromAsync`, which closes an iterator that has ended or failed, and doesn't wait for it.

/**
 * @this {unknown}
 * @param {any} items
 * @param {(item: unknown, index: number) => unknown} [map]
 * @param {unknown} [receiver]
 * @returns {Promise<unknown[]>}
 */
export async function fromAsync(items, map = undefined, receiver = undefined) {
  if (map !== undefined && typeof map !== "function") throw new TypeError("the mapper is not a function");
  const iterateAsync = items[Symbol.asyncIterator];
  const iterate = iterateAsync ?? items[Symbol.iterator] ?? null;
  const length = iterate === null ? Math.trunc(items.length) : 0;
  // `Array.from` makes an instance of a subclass, if that is `this`.
  const result = Reflect.apply(Array.from, this, [iterate === null ? { length } : []]);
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
    const iterable = Object({ [iterateAsync ? Symbol.asyncIterator : Symbol.iterator]: open });
    for await (const item of iterable) add(map ? await Reflect.apply(map, receiver, [item, count]) : item);
  }
  result.length = count;
  return result;
}
