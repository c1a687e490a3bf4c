// Forms for the methods of a service, from its description.

import { parse } from "../api";
import { textOf } from "../view/tree";

export interface Schema {
  type?: string | string[];
  enum?: unknown[];
  anyOf?: Schema[];
  $ref?: string;
  description?: string;
}

export interface Argument {
  name: string;
  schema: Schema;
  required: boolean;
}

export interface Method {
  name: string;
  kind: "request" | "query";
  doc: string;
  arguments: Argument[];
}

export interface Interface {
  app: string;
  version: string;
  methods: Method[];
  $defs: Record<string, Schema>;
}

/** Whether `error`, a message of `replicator module interface`, says that the module isn't a service. */
export const isNoService = (error = ""): boolean => error.includes("doesn't describe its methods");

export interface Field {
  kind: "text" | "integer" | "number" | "boolean" | "json";
  /** Empty if the value is typed in. */
  choices: string[];
}

/** Chooses how people enter a value of a type. A boolean is a choice, because a checkbox can't be left empty. */
export function fieldOf(schema: Schema, types: Record<string, Schema>): Field {
  const resolved = schema.$ref ? types[schema.$ref.replace("#/$defs/", "")] ?? {} : schema;
  const variants = resolved.anyOf?.filter(({ type }) => type !== "null");
  if (variants?.length === 1) return fieldOf(variants[0]!, types);
  if (resolved.enum?.every((choice) => typeof choice === "string")) return { kind: "text", choices: resolved.enum as string[] };
  const names = [resolved.type ?? []].flat().filter((name) => name !== "null");
  if (names.join() === "boolean") return { kind: "boolean", choices: ["true", "false"] };
  const kinds: Record<string, Field["kind"]> = { string: "text", integer: "integer", number: "number" };
  return { kind: kinds[names.join()] ?? "json", choices: [] };
}

/**
 * Encodes a call as JSON, from the `texts` in its form. Empty optional fields are left out, and numbers keep all their digits.
 * Returns an error if a text doesn't fit its field.
 *
 * The flags of `replicator call` would guess the types: they take the name "null" for null, and a mistyped list for a string.
 */
export function requestOf(method: Method, types: Record<string, Schema>, texts: ReadonlyMap<string, string>) {
  const parts: string[] = [];
  for (const { name, schema, required } of method.arguments) {
    const text = texts.get(name) ?? "";
    if (text === "" && !required) continue;
    const { kind } = fieldOf(schema, types);
    if (!fits(kind, text)) return new Error(`${name}: ${JSON.stringify(text)} is no ${kind === "json" ? "JSON" : kind}.`);
    parts.push(`${JSON.stringify(name)}:${kind === "text" ? JSON.stringify(text) : text.trim()}`);
  }
  return `{${JSON.stringify(method.name)}:{${parts.join(",")}}}`;
}

/** Whether `text` can be sent for a field. The service checks its type, but would take the integer `100.000` for 100. */
function fits(kind: Field["kind"], text: string) {
  if (kind === "text") return true;
  try {
    JSON.parse(text);
  } catch {
    return false;
  }
  return kind !== "integer" || !text.includes(".");
}

export type MethodAnswer = { value: unknown } | { error: string };

/** Returns what a method has answered, from the output of `replicator call` or `query`. */
export function answerOf(output: unknown): MethodAnswer {
  const { response } = output as { response: string };
  const answer = parse(response) as { ok?: unknown; error?: unknown; invalid?: unknown };
  if ("ok" in answer) return { value: answer.ok };
  const error = answer.error ?? answer.invalid;
  return { error: typeof error === "string" ? error : textOf(error) };
}
