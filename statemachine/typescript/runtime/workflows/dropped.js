// Finds the stored values of a run that this version's types drop, such as that of a renamed optional field.
//
// Decoding ignores unknown fields, so such a run would go on without an error. The check before an activation
// (operator.js) reports the values instead. The rule is that of timers: service/src/timers/dropped.rs.

import { native } from "./native.js";

/** @import { Type } from "../types.js" */

/** The limit on the labels of one run. */
const LABELS_MAX = 20;
const NAME_LENGTH_MAX = 100;

export class DroppedValues {
  /**
   * The ids of the dropped values by a label, such as "the field phone of the arguments". An id is a hash of the stored
   * text and of the value's path in it. So it is the same in all versions, and the host can tell which losses are new.
   * @type {Map<string, number[]>}
   */
  ids = new Map();

  /**
   * Adds the fields of the stored `json` that `type` drops. Adds the whole value, which `subject` describes, if the
   * type is missing or can't decode it.
   * @type {(subject: string, type: Type | undefined, json: string) => void}
   */
  checkJson(subject, type, json) {
    this.#add(subject, json, (type && native.droppedFields(json, type)) ?? (json === "null" ? [] : [""]));
  }

  /** Adds a stored null that `type` can't decode. @type {(subject: string, type: Type) => void} */
  checkNull(subject, type) {
    this.#add(subject, "null", native.droppedFields("null", type) ?? [""]);
  }

  /**
   * Adds the columns of recorded rows, and the fields of their JSON, that `type` drops.
   * @type {(record: unknown[][], type: Type) => void}
   */
  checkRows(record, type) {
    const paths = native.droppedColumns(record, type);
    if (paths.length > 0) this.#add("a row that was read", JSON.stringify(record), paths);
  }

  /** @type {(subject: string, stored: string, paths: string[]) => void} */
  #add(subject, stored, paths) {
    if (paths.length === 0) return;
    const hash = native.hash(native.hash(0, subject), stored);
    for (const path of paths) {
      const name = path.replaceAll(/\[\d+\]/g, "");
      const field = name.startsWith(".") && name.slice(1, NAME_LENGTH_MAX).toWellFormed();
      const label = field ? `the field ${field} of ${subject}` : subject + name;
      const key = this.ids.has(label) || this.ids.size < LABELS_MAX ? label : "further values";
      if (!this.ids.has(key)) this.ids.set(key, []);
      this.ids.get(key)?.push(native.hash(hash, path));
    }
  }
}
