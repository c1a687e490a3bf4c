// Runs inside the engine, for `replicator module build`.
import { transform } from "sucrase";

/**
 * Removes the types from a file. Every line keeps its number.
 * @param {string} source
 * @returns {string} JSON: `{"code": …}`, or `{"error": "LINE:COLUMN: MESSAGE"}`.
 */
function stripTypes(source) {
  try {
    return JSON.stringify({ code: transform(source, { transforms: ["typescript"], disableESTransforms: true }).code });
  } catch (error) {
    const { loc, message } = /** @type {Error & { loc?: { line: number, column: number } }} */ (error);
    if (!loc) throw error;
    return JSON.stringify({ error: `${loc.line}:${loc.column}: SyntaxError: ${message.replace(/ \(\d+:\d+\)$/, "")}` });
  }
}

Object.assign(globalThis, { stripTypes });
