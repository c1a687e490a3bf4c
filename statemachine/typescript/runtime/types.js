// `t`, and the JSON Schema of its types. The engine checks and converts the values (src/types.rs).

import { engine } from "./engine.js";
import { checkName } from "./errors.js";

/**
 * @typedef {object} Description
 * @property {string} kind
 * @property {Type} [inner] The type within a list, a record, or an optional or nullable type.
 * @property {Type[]} [variants]
 * @property {string[]} [words]
 * @property {Record<string, Type>} [fields]
 * @property {number} [min]
 * @property {number} [max]
 * @property {string} [name]
 * @property {string} [nameDoc] The first text after the name, which describes the named type, and not one use of it.
 * @property {string} [doc]
 */

/**
 * @typedef {typeof methods & {
 *   description: Description, parse(json: string, name?: string): unknown, stringify(value: unknown): string
 * }} Type
 */

/** @typedef {Record<string, unknown>} Schema */

/** @type {(description: Description) => Type} */
function create(description) {
  const { kind, inner, variants, words, fields, min, max } = description;
  const type = engine.type(kind, inner ?? variants ?? words ?? fields, min, max);
  return asType(Object.assign(type, { description, fields }));
}

/** @type {(type: unknown) => Description} */
const descriptionOf = (type) => /** @type {Type} */ (type).description;

/** @type {(type: unknown, limit: Pick<Description, "min" | "max">) => Type} */
function limited(type, limit) {
  const description = descriptionOf(type);
  if (!(description.kind in LIMITS)) throw new TypeError(`t.${description.kind} has no limits`);
  if (!Number.isFinite(limit.min ?? limit.max)) throw new TypeError("a limit must be a finite number");
  return create({ ...description, ...limit, name: undefined });
}

const methods = {
  /** @returns {unknown} */
  optional() {
    return create({ kind: "optional", inner: asType(this), doc: descriptionOf(this).doc });
  },
  /** @returns {unknown} */
  nullable() {
    return create({ kind: "nullable", inner: asType(this), doc: descriptionOf(this).doc });
  },
  /** @type {(text: string) => unknown} */
  doc(text) {
    const description = descriptionOf(this);
    const describesName = description.name && !description.nameDoc;
    return create({ ...description, [describesName ? "nameDoc" : "doc"]: text });
  },
  /** @type {(name: string) => unknown} */
  named(name) {
    checkName("a type", name);
    return create({ ...descriptionOf(this), name, nameDoc: descriptionOf(this).doc, doc: undefined });
  },
  /** @type {(min: number) => unknown} */
  min(min) {
    return limited(this, { min });
  },
  /** @type {(max: number) => unknown} */
  max(max) {
    return limited(this, { max });
  },
};
Object.assign(engine.typePrototype, methods);

/**
 * Returns `type`, and throws if `t` hasn't made it.
 * @type {(type: unknown) => Type}
 */
export function asType(type) {
  if (!Object.prototype.isPrototypeOf.call(engine.typePrototype, Object(type))) {
    throw new TypeError("expected a type, such as t.string, t.list(…) or t.object({…})");
  }
  return /** @type {Type} */ (type);
}

/** @type {(...words: string[]) => Type} */
function enumeration(...words) {
  if (words.length === 0 || words.some((word) => typeof word !== "string")) {
    throw new TypeError('t.enum and t.literal take strings, as in t.enum("open", "closed")');
  }
  return create({ kind: "enum", words });
}

export const t = {
  string: create({ kind: "string" }),
  number: create({ kind: "number" }),
  int: create({ kind: "int" }),
  bigint: create({ kind: "bigint" }),
  boolean: create({ kind: "boolean" }),
  bytes: create({ kind: "bytes" }),
  json: create({ kind: "json" }),
  void: create({ kind: "void" }),
  enum: enumeration,
  literal: enumeration,
  /** @type {(element: unknown) => Type} */
  list: (element) => create({ kind: "list", inner: asType(element) }),
  /** @type {(value: unknown) => Type} */
  record: (value) => create({ kind: "record", inner: asType(value) }),
  /** @type {(...variants: unknown[]) => Type} */
  union: (...variants) => create({ kind: "union", variants: variants.map(asType) }),
  /** @type {(first: string | Record<string, Type>, second?: Record<string, Type>) => Type} */
  object(first, second) {
    if (typeof first !== "string") return create({ kind: "object", fields: { ...first } });
    checkName("a type", first);
    return create({ kind: "object", name: first, fields: { ...second } });
  },
};

/** The words of JSON Schema for the limits of each kind. @type {Record<string, [string, string]>} */
const LIMITS = {
  string: ["minLength", "maxLength"],
  number: ["minimum", "maximum"],
  int: ["minimum", "maximum"],
  bigint: ["minimum", "maximum"],
  bytes: ["minItems", "maxItems"],
  list: ["minItems", "maxItems"],
};

/** @type {Record<string, Schema>} */
const PLAIN = {
  string: { type: "string" },
  number: { type: "number" },
  int: { type: "integer" },
  bigint: { type: "integer", format: "int64" },
  boolean: { type: "boolean" },
  bytes: {
    type: "array",
    items: { type: "integer", format: "uint8", minimum: 0, maximum: 255 },
    contentEncoding: "base64",
  },
  json: {},
  void: { type: "null" },
};

/**
 * Whether a field of this type must be given.
 * @type {(type: Type) => boolean}
 */
export const isRequired = (type) => !["optional", "nullable", "void"].includes(type.description.kind);

/**
 * Returns the JSON Schema of a type, and adds the named types in it to `named`.
 * @type {(type: Type, named: Map<string, Schema>) => Schema}
 */
export function schemaOf({ description }, named) {
  const { kind, name, nameDoc, doc, min, max } = description;
  const [minWord, maxWord] = LIMITS[kind] ?? [];
  const schema = { ...structureOf(description, named), ...(minWord && { [minWord]: min, [maxWord]: max }) };
  if (name === undefined) return { ...schema, description: doc };
  const { description: knownDoc, ...known } = named.get(name) ?? schema;
  if (JSON.stringify(known) !== JSON.stringify(schema)) throw new TypeError(`two different types are named ${name}`);
  named.set(name, { ...schema, description: knownDoc ?? nameDoc });
  return { $ref: `#/$defs/${name}`, description: doc };
}

/** @type {(description: Description, named: Map<string, Schema>) => Schema} */
function structureOf({ kind, inner, variants, words, fields }, named) {
  if (words) return { type: "string", enum: words };
  if (variants) return { anyOf: variants.map((variant) => schemaOf(variant, named)) };
  if (fields) {
    const entries = Object.entries(fields);
    const properties = Object.fromEntries(entries.map(([name, field]) => [name, schemaOf(field, named)]));
    return { type: "object", properties, required: entries.filter(([, field]) => isRequired(field)).map(([n]) => n) };
  }
  if (!inner) return PLAIN[kind];
  const schema = schemaOf(inner, named);
  if (kind === "list") return { type: "array", items: schema };
  if (kind === "record") return { type: "object", additionalProperties: schema };
  return { anyOf: [schema, { type: "null" }] };
}
