// `URLSearchParams` of the URL Standard.
//
// Loops call these methods once for each parameter, so a call mustn't visit all parameters. An index
// finds them by name, and the text is encoded only when it is read.

import { setTag, toText, web } from "./webidl.js";

/** @typedef {[name: string, value: string]} Pair */
/** @typedef {{ pairs: Set<Pair>, byValue?: Map<string, Pair[]> }} Group The pairs of one name, in their order. */

const ITERATOR = Object.create(Iterator.prototype, { [Symbol.toStringTag]: { value: "URLSearchParams Iterator" } });

/** Gives parameters the query of their URL. @type {(parameters: URLSearchParams, query: string) => void} */
export let load;
/** Returns the query if it was changed since `load`. @type {(parameters: URLSearchParams) => string | undefined} */
export let changedQuery;

export class URLSearchParams {
  /** @type {Set<Pair>} */
  #pairs = new Set();
  /** The pairs as an array, if it was needed since the last removal. @type {Pair[] | undefined} */
  #array;
  /** @type {Map<string, Group>} */
  #index = new Map();
  /** The encoded pairs, if they are known. @type {string | undefined} */
  #text;
  #isChanged = false;

  static {
    load = (parameters, query) => parameters.#load(web.parseQuery(query));
    changedQuery = (parameters) => (parameters.#isChanged ? parameters.#encode() : undefined);
  }

  /** @param {string | Record<string, string> | Iterable<Iterable<string>>} init */
  constructor(init = "") {
    this.#load(Object(init) === init ? toPairs(Object(init)) : web.parseQuery(toText(init)));
  }

  get size() {
    return this.#pairs.size;
  }

  /** @type {(name: string, value: string) => void} */
  append(name, value) {
    this.#append([toText(name), toText(value)]);
  }

  /** @type {(name: string, value?: string) => void} */
  delete(name, value) {
    const group = this.#index.get(toText(name));
    if (group && value !== undefined) {
      this.#remove(group, withValue(group, toText(value)).splice(0));
    } else if (group) {
      this.#remove(group, group.pairs);
      group.byValue = undefined;
    }
    this.#markChanged();
  }

  /** @param {string} name */
  get(name) {
    return this.#index.get(toText(name))?.pairs.values().next().value?.[1] ?? null;
  }

  /** @param {string} name */
  getAll(name) {
    return Array.from(this.#index.get(toText(name))?.pairs ?? [], (pair) => pair[1]);
  }

  /** @type {(name: string, value?: string) => boolean} */
  has(name, value) {
    const group = this.#index.get(toText(name));
    if (!group?.pairs.size) return false;
    return value === undefined || withValue(group, toText(value)).length > 0;
  }

  /** @type {(name: string, value: string) => void} */
  set(name, value) {
    const key = toText(name);
    const text = toText(value);
    const group = this.#index.get(key);
    if (!group?.pairs.size) return this.#append([key, text]);
    const [first, ...others] = group.pairs;
    first[1] = text;
    this.#remove(group, others);
    group.byValue = undefined;
    this.#markChanged();
  }

  sort() {
    this.#array = [...this.#index.keys()].sort().flatMap((name) => [...(this.#index.get(name)?.pairs ?? [])]);
    this.#pairs = new Set(this.#array);
    this.#markChanged();
  }

  entries() {
    return this.#iterate((pair) => /** @type {Pair} */ ([pair[0], pair[1]]));
  }

  keys() {
    return this.#iterate((pair) => pair[0]);
  }

  values() {
    return this.#iterate((pair) => pair[1]);
  }

  [Symbol.iterator]() {
    return this.entries();
  }

  /** @type {(visit: (value: string, name: string, all: URLSearchParams) => void, self?: unknown) => void} */
  forEach(visit, self) {
    for (const pair of this.#iterate((pair) => pair)) visit.call(self, pair[1], pair[0], this);
  }

  toString() {
    return this.#encode();
  }

  #encode() {
    return (this.#text ??= web.encodeQuery(this.#list()));
  }

  #list() {
    return (this.#array ??= [...this.#pairs]);
  }

  /**
   * The iterator sees the changes that are made while it runs. Unlike a generator, it can go on after a `break`.
   * @type {<T>(pick: (pair: Pair) => T) => IterableIterator<T>}
   */
  #iterate(pick) {
    let at = 0;
    const next = () =>
      at < this.#pairs.size ? { value: pick(this.#list()[at++]), done: false } : { value: undefined, done: true };
    return Object.create(ITERATOR, { next: { value: next } });
  }

  /** @param {Pair[]} pairs */
  #load(pairs) {
    this.#pairs.clear();
    this.#index.clear();
    this.#array = this.#text = undefined;
    for (const pair of pairs) this.#append(pair);
    this.#isChanged = false;
  }

  /** @param {Pair} pair */
  #append(pair) {
    const group = this.#index.get(pair[0]);
    if (group) group.pairs.add(pair);
    else this.#index.set(pair[0], { pairs: new Set().add(pair) });
    if (group?.byValue?.has(pair[1])) withValue(group, pair[1]).push(pair);
    else group?.byValue?.set(pair[1], [pair]);
    this.#pairs.add(pair);
    this.#array?.push(pair);
    this.#markChanged(this.#text ? this.#text + "&" + web.encodeQuery([pair]) : undefined);
  }

  /** The caller updates `group.byValue`. @type {(group: Group, pairs: Iterable<Pair>) => void} */
  #remove(group, pairs) {
    for (const pair of pairs) {
      group.pairs.delete(pair);
      this.#pairs.delete(pair);
      this.#array = undefined;
    }
  }

  /** @param {string} [text] The encoded pairs, if the caller knows them. */
  #markChanged(text) {
    this.#text = text;
    this.#isChanged = true;
  }
}

setTag(URLSearchParams);

/**
 * Returns the group's own list of its pairs with a value, which the caller may change.
 * @type {(group: Group, value: string) => Pair[]}
 */
function withValue(group, value) {
  group.byValue ??= Map.groupBy(group.pairs, (pair) => pair[1]);
  return group.byValue.get(value) ?? [];
}

/** @type {(init: Record<string, string> | Iterable<Iterable<string>>) => Pair[]} */
function toPairs(init) {
  if (!(Symbol.iterator in init)) {
    // Keys that differ only in lone surrogates become one.
    return [...new Map(Object.keys(init).map((name) => [toText(name), toText(init[name])]))];
  }
  return Array.from(init, (pair) => {
    const items = typeof pair === "object" ? [...pair] : [];
    if (items.length !== 2) throw new TypeError("each parameter must be a pair of a name and a value");
    return [toText(items[0]), toText(items[1])];
  });
}
