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
  const isIterable = (items[Symbol.asyncIterator] ?? items[Symbol.iterator] ?? null) !== null;
  // `Array.from` makes an instance of a subclass, if that is `this`.
  const result = Reflect.apply(Array.from, this, [isIterable ? [] : { length: items.length }]);
  let count = 0;
  if (isIterable) {
    for await (const item of items) result[count++] = map ? await map.call(receiver, item, count - 1) : item;
  } else {
    for (; count < result.length; count++) {
      const item = await items[count];
      result[count] = map ? await map.call(receiver, item, count) : item;
    }
  }
  result.length = count;
  return result;
}
