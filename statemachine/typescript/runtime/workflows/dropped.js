// Finds the stored values of a run that this version's types drop, such as that of a renamed optional field.
//
// Decoding ignores unknown fields, so such a run would go on without an error. The check before an activation
// (operator.js) reports the values instead. The rule is that of timers: service/src/timers/dropped.rs.

import { native } from "./native.js";

/** @import { Type } from "../types.js" */
/** @import { DroppedField } from "./native.js" */

/** The limit on the labels of one run. */
const LABELS_MAX = 20;
const NAME_LENGTH_MAX = 100;

/** A stored value that is dropped as a whole. @type {DroppedField[]} */
const WHOLE = [["", 1, 0]];

export class DroppedValues {
  /**
   * For each label, such as "the field phone of the arguments": an id for each read that drops such values, and their
   * number. An id is a hash of `place` and of the values' paths. So it is the same in all versions, and the host can tell
   * which losses are new.
   * @type {Map<string, [id: number, count: number][]>}
   */
  counts = new Map();
  /** The position of the stored value that is being read, in the run's journal or among its messages. */
  place = "";

  /**
   * Adds the fields of the stored `json` that `type` drops. Adds the whole value, which `subject` describes, if the
   * type is missing or can't decode it.
   * @type {(subject: string, type: Type | undefined, json: string) => void}
   */
  checkJson(subject, type, json) {
    this.#add(subject, (type && native.droppedFields(json, type)) ?? (json === "null" ? [] : WHOLE));
  }

  /** Adds a stored null that `type` can't decode. @type {(subject: string, type: Type) => void} */
  checkNull(subject, type) {
    this.#add(subject, native.droppedFields("null", type) ?? WHOLE);
  }

  /**
   * Adds the columns of recorded rows, and the fields of their JSON, that `type` drops.
   * @type {(record: unknown[][], type: Type) => void}
   */
  checkRows(record, type) {
    this.#add("a row that was read", native.droppedColumns(record, type));
  }

  /** @type {(subject: string, fields: DroppedField[]) => void} */
  #add(subject, fields) {
    for (const [name, count, hash] of fields) {
      const field = name.startsWith(".") && name.slice(1, NAME_LENGTH_MAX).toWellFormed();
      const label = field ? `the field ${field} of ${subject}` : subject + name;
      const key = this.counts.has(label) || this.counts.size < LABELS_MAX ? label : "further values";
      if (!this.counts.has(key)) this.counts.set(key, []);
      this.counts.get(key)?.push([native.hash(hash, this.place), count]);
    }
  }
}
