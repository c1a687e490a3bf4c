// What the page's modules use of a browser when they are loaded. Import this before them.

import "fake-indexeddb/auto";

/** As in browsers, the items are the only enumerable properties. */
class MemoryStorage {
  [key: string]: unknown;

  getItem(key: string) {
    return Object.hasOwn(this, key) ? this[key] : null;
  }

  setItem(key: string, value: string) {
    this[key] = value;
  }

  removeItem(key: string) {
    delete this[key];
  }

  clear() {
    for (const key of Object.keys(this)) delete this[key];
  }
}

for (const name of ["localStorage", "sessionStorage"]) Object.defineProperty(globalThis, name, { value: new MemoryStorage() });
Object.defineProperty(globalThis, "navigator", {
  value: { locks: { request: async (_name: string, _options: object, hold: (lock: object) => unknown) => hold({}) } },
});
