// Turns the result of a case into text, in Node.js and in the module.

/**
 * Returns JSON in which the values that JSON would lose or confuse are marked, as in `{"$bigint":"1"}`.
 * @param {unknown} result
 */
export function show(result) {
  return JSON.stringify(result, function (key, value) {
    const type = typeof value;
    if (typeof this[key] === "object" && this[key] instanceof Date) return { $date: value };
    if (type === "string" || type === "boolean") return value;
    if (Object.is(value, -0)) return { $number: "-0" };
    if (type === "function") return { $function: value.name };
    if (type !== "object") return Number.isFinite(value) ? value : { [`$${type}`]: String(value) };
    if (value instanceof BigInt) return { $boxed: value.valueOf() };
    if (value instanceof Map) return { $map: [...value] };
    if (value instanceof Set) return { $set: [...value] };
    if (value instanceof ArrayBuffer) return { $buffer: [...new Uint8Array(value)] };
    if (value instanceof Error || value instanceof RegExp) return { $object: String(value), ...value };
    if (value instanceof Promise) throw new TypeError("the result contains a promise: await it");
    return value;
  });
}
