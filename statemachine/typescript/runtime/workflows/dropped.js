// Finds the stored values of a run that this version's types drop, such as that of a renamed optional field.
//
// Decoding ignores unknown fields, so such a run would go on without an error. The check before an activation
// (operator.js) reports the values instead. The rule is that of timers: service/src/timers/dropped.rs.

import { native } from "./native.js";

/** @import { Type } from "../types.js" */
/** @import { DroppedField } from "./native.js" */

const NAME_LENGTH_MAX = 100;

/** A stored value that is dropped as a whole. @type {DroppedField[]} */
const WHOLE = [["", [0], [[0, 1]]]];

export class DroppedValues {
  /**
   * The dropped values. A label is a text such as "the field phone of the arguments". `ids` are the `hashes` of a
   * `DroppedField` mixed with `place`. They are the same in all versions, so the host can tell which losses are new.
   * @type {{label: string, ids: number[], ranges: DroppedField[2]}[]}
   */
  fields = [];
  /** Where the value that is being read is stored: "2" for a step's event, "2.1" for its first call, or "message 0". */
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
    for (const [name, hashes, ranges] of fields) {
      const field = name.startsWith(".") && name.slice(1, NAME_LENGTH_MAX).toWellFormed();
      const label = field ? `the field ${field} of ${subject}` : subject + name;
      this.fields.push({ label, ids: hashes.map((hash) => native.hash(hash, this.place)), ranges });
    }
  }
}
