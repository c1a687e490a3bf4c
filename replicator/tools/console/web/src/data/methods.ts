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

export interface Field {
  kind: "text" | "number" | "choice" | "json";
  choices: string[];
}

/** Chooses how people enter a value of a type. A boolean is a choice, because a checkbox can't be left empty. */
export function fieldOf(schema: Schema, types: Record<string, Schema>): Field {
  const resolved = schema.$ref ? types[schema.$ref.replace("#/$defs/", "")] ?? {} : schema;
  const variants = resolved.anyOf?.filter(({ type }) => type !== "null");
  if (variants?.length === 1) return fieldOf(variants[0]!, types);
  if (resolved.enum?.every((choice) => typeof choice === "string")) return { kind: "choice", choices: resolved.enum as string[] };
  const names = [resolved.type ?? []].flat().filter((name) => name !== "null");
  if (names.join() === "boolean") return { kind: "choice", choices: ["true", "false"] };
  const kinds: Record<string, Field["kind"]> = { string: "text", integer: "number", number: "number" };
  return { kind: kinds[names.join()] ?? "json", choices: [] };
}

/**
 * Returns the method and its arguments as the words of `replicator call`, which parses the `texts` as they were typed.
 * Empty optional fields are left out.
 */
export function wordsOf(method: Method, texts: ReadonlyMap<string, string>) {
  const given = method.arguments.filter(({ name, required }) => required || texts.get(name));
  return [method.name, ...given.map(({ name }) => `--${name}=${texts.get(name) ?? ""}`)];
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
