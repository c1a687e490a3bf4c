// Finds the stored values of a run that this version's types drop, such as that of a renamed optional field.
//
// Decoding ignores unknown fields, so such a run would go on without an error. The check before an activation
// (operator.js) reports the values instead. The rule is that of timers: service/src/timers/dropped.rs.

import { native } from "./native.js";

/** @import { Type } from "../types.js" */

/** The limit on the labels of one run. It keeps an answer below the limit on outputs. */
const LABELS_MAX = 20;
const NAME_LENGTH_MAX = 100;

export class DroppedValues {
  /**
   * The number of dropped values by a label, such as "the field phone of the arguments". The host compares the labels
   * of two versions, so a label has no line number.
   * @type {Map<string, number>}
   */
  counts = new Map();

  /**
   * Counts the fields of the stored `json` that `type` drops. Counts the whole value, which `subject` describes, if the
   * type is missing or can't decode it.
   * @type {(subject: string, type: Type | undefined, json: string) => void}
   */
  checkJson(subject, type, json) {
    const fields = type && native.droppedFields(json, type);
    if (fields) this.#countFields(subject, fields);
    else if (json !== "null") this.#count(subject);
  }

  /** Counts a stored null that `type` can't decode. @type {(subject: string, type: Type) => void} */
  checkNull(subject, type) {
    if (!native.droppedFields("null", type)) this.#count(subject);
  }

  /**
   * Counts the columns of recorded rows, and the fields of their JSON, that `type` drops.
   * @type {(record: unknown[][], type: Type) => void}
   */
  checkRows(record, type) {
    this.#countFields("a row that was read", native.droppedColumns(record, type));
  }

  /** @type {(subject: string, fields: string[]) => void} */
  #countFields(subject, fields) {
    for (const path of fields) {
      if (path === " (rounded)") this.#count(subject + path);
      else this.#count(`the field ${path.slice(0, NAME_LENGTH_MAX).toWellFormed()} of ${subject}`);
    }
  }

  /** @param {string} label */
  #count(label) {
    const key = this.counts.has(label) || this.counts.size < LABELS_MAX ? label : "further values";
    this.counts.set(key, (this.counts.get(key) ?? 0) + 1);
  }
}
