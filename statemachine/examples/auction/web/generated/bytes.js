/**
 * Converts between `Uint8Array` and the JSON forms of bytes: base64, or a list of numbers.
 *
 * The service's *shapes* say where a value has bytes. A shape lists the variants that a value can have. Where a union
 * allows both bytes and a string, a string is never base64, and bytes travel as a list.
 */

/**
 * @typedef {{ kind: "list", first: number[], rest: number }} ListVariant
 * @typedef {{ kind: "object", fields: Record<string, number>, required: string[], rest: number }} ObjectVariant
 * @typedef {{ kind: "bytes" } | { kind: "text", words: string[] } | ListVariant | ObjectVariant} Variant
 * @typedef {object} Shapes All numbers in it are indexes into `table`.
 * @property {{ has_bytes: boolean, variants: Variant[] }[]} table
 * @property {Record<string, { arguments: number, result: number, error: number }>} methods
 * @property {number} event
 */

/** Bytes that one call of `String.fromCharCode` gets. Engines limit the number of arguments. */
const CHUNK_BYTES = 8192;

export class BytesCodec {
  #table;
  #methods;
  #event;

  constructor(/** @type {Shapes} */ { table, methods, event }) {
    this.#table = table;
    this.#methods = new Map(Object.entries(methods));
    this.#event = event;
  }

  /** Returns the arguments of a call, which ask for base64 if the result has bytes. */
  encodeArguments(/** @type {string} */ method, /** @type {object} */ args) {
    const shapes = this.#methods.get(method);
    if (!shapes) return args;
    const encoded = this.#convert([shapes.arguments], args, encode);
    return this.#table[shapes.result].has_bytes && !Array.isArray(args) ? { $base64: true, ...encoded } : encoded;
  }

  decodeAnswer(/** @type {string} */ method, /** @type {any} */ answer) {
    const shapes = this.#methods.get(method);
    if (shapes && "ok" in answer) return { ok: this.#convert([shapes.result], answer.ok, decode) };
    if (shapes && "error" in answer) return { error: this.#convert([shapes.error], answer.error, decode) };
    return answer;
  }

  decodeEvent(/** @type {unknown} */ event) {
    return this.#convert([this.#event], event, decode);
  }

  /**
   * Returns a copy of `given`, which has one of the shapes `candidates`, with `convert` applied to its bytes.
   * @param {number[]} candidates @param {unknown} given @param {typeof encode} convert
   * @returns {any}
   */
  #convert(candidates, given, convert) {
    if (!candidates.some((id) => this.#table[id].has_bytes)) return given;
    const variants = [...new Set(candidates)].flatMap((id) => this.#table[id].variants);
    const allows = (/** @type {string} */ kind) => variants.some((variant) => variant.kind === kind);
    const value = allows("bytes") ? convert(given, !allows("text")) : given;
    if (Array.isArray(value)) {
      const lists = variants.filter((variant) => variant.kind === "list");
      return value.map((item, at) => this.#convert(lists.map(({ first, rest }) => first[at] ?? rest), item, convert));
    }
    if (typeof value !== "object" || value === null || value instanceof Uint8Array) return value;
    if (typeof value.toJSON === "function") return this.#convert(candidates, value.toJSON(), convert);
    const objects = variants.filter((variant) => variant.kind === "object");
    const fitting = objects.filter((variant) => this.#fits(variant, value));
    const shapesOf = (/** @type {string} */ name) =>
      (fitting.length > 0 ? fitting : objects).map(({ fields, rest }) => (Object.hasOwn(fields, name) ? fields[name] : rest));
    return Object.fromEntries(Object.entries(value).map(([name, member]) => [name, this.#convert(shapesOf(name), member, convert)]));
  }

  /** Whether `object` has all required fields of a variant, and the right word in each tag, such as `kind: "file"`. */
  #fits(/** @type {ObjectVariant} */ { fields, required }, /** @type {any} */ object) {
    const hasRightWord = (/** @type {[string, number]} */ [name, id]) => {
      const [only, other] = this.#table[id].variants;
      if (other || only?.kind !== "text" || only.words.length === 0) return true;
      return typeof object[name] !== "string" || only.words.includes(object[name]);
    };
    return required.every((name) => object[name] !== undefined) && Object.entries(fields).every(hasRightWord);
  }
}

/** @type {(value: any, allowsBase64: boolean) => any} */
function encode(value, allowsBase64) {
  const bytes = value instanceof ArrayBuffer ? new Uint8Array(value) : value;
  if (!(bytes instanceof Uint8Array)) return value;
  if (!allowsBase64) return Array.from(bytes);
  let text = "";
  for (let at = 0; at < bytes.length; at += CHUNK_BYTES) text += String.fromCharCode(...bytes.subarray(at, at + CHUNK_BYTES));
  return btoa(text);
}

/** @type {typeof encode} */
function decode(value, allowsBase64) {
  if (typeof value === "string" && allowsBase64) {
    const text = atob(value);
    return new Uint8Array(text.length).map((_, at) => text.charCodeAt(at));
  }
  const isBytes = Array.isArray(value) && value.every((item) => Number.isInteger(item) && item >= 0 && item < 256);
  return isBytes ? Uint8Array.from(value) : value;
}
