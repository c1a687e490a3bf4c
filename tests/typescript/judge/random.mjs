// Makes the choices of the generators. The same seed always gives the same choices.

import { createHash } from "node:crypto";

export class Random {
  #bytes;
  #used = 0;

  /** @param {number} seed */
  constructor(seed) {
    this.#bytes = createHash("sha512").update(`${seed}`).digest();
  }

  /** Returns an integer from `least` to `most`, both included. @type {(least: number, most: number) => number} */
  int(least, most) {
    if (this.#used === this.#bytes.length) {
      [this.#bytes, this.#used] = [createHash("sha512").update(this.#bytes).digest(), 0];
    }
    this.#used += 4;
    return least + (this.#bytes.readUInt32LE(this.#used - 4) % (most - least + 1));
  }

  /** Returns one of the choices. If that is a function, it returns the function's result. */
  pick(...choices) {
    const choice = choices[this.int(0, choices.length - 1)];
    return typeof choice === "function" ? choice() : choice;
  }

  /** Returns one of the words of a text. @param {string} words */
  word(words) {
    return this.pick(...words.trim().split(/\s+/));
  }

  /** Calls `make` from `least` to `most` times. @type {<T>(least: number, most: number, make: () => T) => T[]} */
  list(least, most, make) {
    return Array.from({ length: this.int(least, most) }, () => make());
  }
}
