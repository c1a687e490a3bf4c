// Finds what calls keep outside the tables. Such values are no part of the state: live queries don't follow them, and
// the next version of the module starts without them. `module check` and `module activate` ask for them.
//
// A call can keep a value only by changing an object or a variable that was there before. So each instance records a
// fingerprint of each after `init`. The first question walks the heap to find their owners. Later ones need no walk.
//
// The owner decides about a warning. A cache that a package has made for the author, as `memoize` does, belongs to the
// author's variable. What a package reaches from its own top level belongs to the package.

import { engine } from "./engine.js";
import { declared, settings } from "./service.js";

/**
 * @typedef {object} Owner
 * @property {string} [variable] `FILE: NAME` of the author's variable that leads to the object.
 * @property {string} [topLevel] The name of the top-level variable that leads there.
 * @property {string} [library] The package that has made the object, or the nearest one on the way to it.
 */

/**
 * The `fingerprint` of a URL or of headers is their text. An object whose change was reported has none.
 * @typedef {{object: object, owner: Owner, fingerprint?: number | string}} Watched
 */

const RUNTIME = "replicator";
/** Libraries whose objects complete themselves at their first use, with values that don't depend on the state. */
const LAZY = [RUNTIME, "zod", "drizzle-orm", "kysely"];
/** Libraries whose immutable values do so too, but whose own settings can change. */
const IMMUTABLE = ["luxon"];
/** What the author has written instead of the variables that QuickJS and the bundler make. */
const GENERATED_NAMES = new Map([
  ["*default*", "export default"],
  ["$module", "module.exports"],
]);

/** The stages of the walk. Of several owners that lead to an object, that of the earliest stage gets it. */
const [AUTHOR, PACKAGES, MADE_FOR_AUTHOR, REST] = [0, 1, 2, 3];

/** @type {Watched[] | undefined} */
let watched;
/** How many modules were loaded after `init`. */
let moduleCount = 0;
/** The globals after `init`. @type {Map<string, PropertyDescriptor>} */
let globals = new Map();
/** The texts of URLs and headers after `init`. @type {Map<object, string>} */
let storeTexts = new Map();

/** Records the state after `init`, which `changedVariables` compares with. */
export function recordVariables() {
  globals = globalProperties();
  moduleCount = engine.modules().length;
  engine.recordHeap();
  const stores = storePrototypes().flatMap((prototype) => engine.recordedInstances(prototype));
  storeTexts = new Map(stores.map((store) => [store, textOf(store)]));
}

/**
 * Returns what has changed since `recordVariables`. Reports each object only once.
 * @type {() => {variables: string[], packages: string[]}}
 */
export function changedVariables() {
  watched ??= new Walk().run();
  const [variables, packages] = [new Set(), new Set()];
  for (const item of watched) {
    if (item.fingerprint === undefined || item.fingerprint === fingerprintOf(item)) continue;
    item.fingerprint = undefined;
    const { variable, library = "" } = item.owner;
    const isLazy = LAZY.includes(library) || IMMUTABLE.includes(library);
    if (variable && (!isLazy || isStore(item))) variables.add(variable);
    else if (!LAZY.includes(library)) packages.add(library);
  }
  const now = globalProperties();
  for (const name of [...globals.keys(), ...now.keys()]) {
    if (engine.fingerprint(globals.get(name) ?? {}) !== engine.fingerprint(now.get(name) ?? {})) variables.add(name);
  }
  // The top level of a file that a request imports may read the tables, and has no earlier state to compare with.
  for (const [code] of engine.modules().slice(moduleCount)) {
    const file = engine.definingFile(code) ?? "";
    const library = libraryOf(file);
    if (!library) variables.add(`${file}: all (a request imports it)`);
    else if (!LAZY.includes(library)) packages.add(library);
  }
  return { variables: [...variables], packages: [...packages] };
}

/**
 * Returns the package of a file. Undefined for the author's files.
 * @type {(file: string) => string | undefined}
 */
function libraryOf(file) {
  return file.startsWith("replicator:") ? RUNTIME : /^.*node_modules\/((@[^/]+\/)?[^/]+)/.exec(file)?.[1];
}

/**
 * URLs and headers are the only objects of the runtime in which an author can store values.
 * @type {(item: Watched) => boolean}
 */
function isStore({ object, owner }) {
  if (owner.library !== RUNTIME) return false;
  return storePrototypes().includes(Object.getPrototypeOf(object));
}

const storePrototypes = () => [Headers.prototype, URL.prototype, URLSearchParams.prototype];

/** @type {(store: object) => string} */
const textOf = (store) => String(store instanceof Headers ? [...store] : store);

/** @type {(item: Watched) => number | string} */
function fingerprintOf({ object, fingerprint }) {
  return typeof fingerprint === "string" ? textOf(object) : engine.fingerprint(object);
}

/** A breadth-first walk of all objects and variables. */
class Walk {
  /** The objects and variables that have changed before the walk. @type {Set<object | number>} */
  changed = new Set(engine.heapChanges());
  /** The objects that wait for each stage. @type {Watched[][]} */
  queues = [[], [], [], []];
  /** The visited objects, and the addresses of the variables that have an owner. @type {Set<object | number>} */
  seen = new Set([globalThis, engine]);
  /** @type {Watched[]} */
  visited = [];
  /** The results of `libraryOf`. @type {Map<string, string | undefined>} */
  libraries = new Map();

  run() {
    this.addRoots();
    for (let stage; (stage = this.queues.findIndex((queue) => queue.length > 0)) >= 0;) {
      for (const item of this.queues[stage].splice(0)) this.visit(item);
    }
    return this.visited;
  }

  addRoots() {
    for (const [code, meta] of engine.modules()) {
      const file = engine.definingFile(code) ?? "";
      const library = libraryOf(file);
      for (const variable of this.variablesOf(code)) {
        this.seen.add(variable.address);
        const name = GENERATED_NAMES.get(variable.name) ?? variable.name;
        const topLevel = name === variable.name ? name : undefined;
        // A file whose name has a query only repeats the exports of CommonJS.
        if (!file.includes("?")) this.add(variable, library ? { library } : { variable: `${file}: ${name}`, topLevel });
      }
      if (!library) this.add(meta, { variable: `${file}: import.meta` });
    }
    if (settings) this.add(settings, { variable: "the configuration" });
    if (declared) this.add(declared, { variable: "the argument of service()" }, MADE_FOR_AUTHOR);
    for (const [name, property] of globals) {
      // Packages add globals too, but the built-in ones aren't enumerable.
      this.add(property, { variable: name }, property.enumerable ? MADE_FOR_AUTHOR : AUTHOR);
    }
  }

  /**
   * @param {object} object
   * @param {Owner} owner The owner of what refers to `object`.
   * @param {number} [stage]
   */
  add(object, owner, stage) {
    if (this.seen.has(object)) return;
    const file = fileOf(object);
    if (file) {
      if (!this.libraries.has(file)) this.libraries.set(file, libraryOf(file));
      const library = this.libraries.get(file);
      if (library !== owner.library) owner = { ...owner, library };
      if (!library && !owner.variable) owner = { variable: `${file}: an object that a package holds` };
    }
    if (owner.variable) stage ??= owner.library ? MADE_FOR_AUTHOR : AUTHOR;
    // A package's weak map has data about the objects of others.
    stage ??= owner.library === RUNTIME || engine.isWeak(object) ? REST : PACKAGES;
    this.queues[stage].push({ object, owner, fingerprint: undefined });
  }

  /** @param {object} code */
  variablesOf(code) {
    const variables = engine.closure(code);
    for (const variable of variables) if (this.changed.has(variable.address)) this.changed.add(variable);
    return variables;
  }

  /** @param {Watched} item */
  visit(item) {
    const { object, owner } = item;
    if (this.seen.has(object)) return;
    this.seen.add(object);
    this.visited.push(item);
    /** @type {object[]} */
    const children = [];
    item.fingerprint = isStore(item) ? textOf(object) : engine.fingerprint(object, children);
    // A store fills caches when it is read, so only its text shows a change. NaN equals no later fingerprint.
    if (isStore(item)) item.fingerprint = storeTexts.get(object) ?? item.fingerprint;
    else if (this.changed.has(object)) item.fingerprint = NaN;
    for (const child of children) this.add(child, owner);
    if (typeof object !== "function") return;
    const file = !owner.library && fileOf(object);
    for (const variable of this.variablesOf(object)) {
      if (this.seen.has(variable.address)) continue;
      this.seen.add(variable.address);
      const within = owner.topLevel && owner.topLevel !== variable.name ? ` (in ${owner.topLevel})` : "";
      this.add(variable, file ? { ...owner, variable: `${file}: ${variable.name}${within}` } : owner);
    }
  }
}

/**
 * Returns the file of a function or of an object's class, if that tells the owner. Declarations, types and the results
 * of `new Function` belong to whoever holds them.
 * @type {(object: object) => string | undefined}
 */
function fileOf(object) {
  const file = engine.definingFile(object);
  return file && !/^(<|replicator:\/\w+\.js)/.test(file) ? file : undefined;
}

/** @type {() => Map<string, PropertyDescriptor>} */
function globalProperties() {
  const [keys, properties] = [Reflect.ownKeys(globalThis), Object.getOwnPropertyDescriptors(globalThis)];
  return new Map(keys.map((key) => [`globalThis.${String(key)}`, Reflect.get(properties, key)]));
}
