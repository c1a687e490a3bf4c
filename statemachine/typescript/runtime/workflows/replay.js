// Matches the calls that a function makes in a replay with those of one recorded stretch.
//
// Unchanged code makes them in their order. A new version may reorder them, or give them other arguments.

/** @import { Call } from "./execution.js" */

export class Replay {
  /** Caches `findFormer`. @type {Map<string, import("./migrated.js").Former | undefined> | undefined} */
  formerStatements;
  /** The calls that the function hasn't made yet, with null for the others. @type {(Call | null)[]} */
  #calls;
  /** The position of the first call that isn't null. */
  #first = 0;
  /** The positions of calls by their hashes and labels, last first. @type {Map<string, number[]> | undefined} */
  #positions;

  /** @param {Call[]} calls */
  constructor(calls) {
    this.#calls = calls.slice();
  }

  /** The first call that the function hasn't made yet. */
  get next() {
    return this.#calls[this.#first];
  }

  get unmatched() {
    return this.#calls.filter((call) => call !== null);
  }

  /** Returns the one of two labels that comes first among the calls left, or else `label`. */
  findLabel(/** @type {string} */ label, /** @type {string} */ other) {
    for (let at = this.#first; at < this.#calls.length; at++) {
      const found = this.#calls[at]?.[0];
      if (found === label || found === other) return found;
    }
    return label;
  }

  /** Returns the position of a call, or why it has none. @type {(label: string, hash: number) => number | string} */
  match(label, hash) {
    const { next } = this;
    const isNext = next?.[0] === label && next[1] === hash;
    const found = isNext ? this.#first : (this.findEqual(label, hash) ?? this.#findChanged(label));
    if (typeof found === "string") return found;
    this.#calls[found] = null;
    while (this.#calls[this.#first] === null) this.#first++;
    return found;
  }

  /** Returns the position of the first such call that is left. @type {(label: string, hash: number) => number | undefined} */
  findEqual(label, hash) {
    const calls = this.#calls;
    this.#positions ??= Map.groupBy([...calls.keys()].reverse(), (at) => `${calls[at]?.[1]} ${calls[at]?.[0]}`);
    const positions = this.#positions.get(`${hash} ${label}`) ?? [];
    while (calls[positions[positions.length - 1]] === null) positions.pop();
    return positions.at(-1);
  }

  /** Finds a call that had other arguments. @type {(label: string) => number | string} */
  #findChanged(label) {
    const { next } = this;
    const like = this.unmatched.filter((call) => call[0] === label);
    if (like.length === 0) return `the code does "${label}", where the run did ${next ? `"${next[0]}"` : "nothing"}`;
    // Statements that have changed equally many rows can stand for each other.
    const areEqual = like.every((call) => typeof call[2] === "number" && call[2] === like[0][2]);
    if (like.length === 1 || areEqual) return this.#calls.indexOf(like[0]);
    return `"${label}" has changed, and the run did that ${like.length} times in this step`;
  }
}
