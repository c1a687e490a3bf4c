// Makes `Date` read and write texts as in Node.js. Dates remain objects of QuickJS, with its prototype.

import { native } from "../native.js";
import { define } from "./missing.js";

const { prototype, now, UTC } = globalThis.Date;
const { getTime, toISOString, toString, toTimeString, [Symbol.toPrimitive]: convertOrdinarily } = prototype;

export const Date = native.wrapDate(globalThis.Date, (object) => {
  const convert = Reflect.get(object, Symbol.toPrimitive);
  const value = convert == null ? convertOrdinarily.call(object, "number") : convert.call(object, "default");
  if (Object(value) === value) throw new TypeError("Symbol.toPrimitive must not return an object");
  return value;
});

/** @type {(text: string) => string} */
const withZoneName = (text) => (text === "Invalid Date" ? text : `${text} (Coordinated Universal Time)`);

const methods = {
  constructor: Date,
  toString() {
    return withZoneName(toString.call(this));
  },
  toTimeString() {
    return withZoneName(toTimeString.call(this));
  },
  toISOString() {
    if (Number.isNaN(getTime.call(this))) throw new RangeError("Invalid time value");
    return toISOString.call(this);
  },
};

/** @type {(text: unknown) => number} */
const parse = (text) => native.parseDate(text);

Object.defineProperty(Date, "prototype", { value: prototype });
for (const [name, value] of Object.entries({ now, parse, UTC })) define(Date, name, value);
for (const [name, value] of Object.entries(methods)) define(prototype, name, value);
