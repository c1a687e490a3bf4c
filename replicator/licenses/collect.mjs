// node licenses.mjs PACKAGES LINKED: prints the licences of the engine's parts as Markdown, each text once.
// PACKAGES is the output of `cargo metadata`, and LINKED that of `cargo tree`.

import { readFileSync, readdirSync } from "node:fs";
import { dirname, join } from "node:path";

/** @typedef {{name: string, version: string, license: string, source: string | null, manifest_path: string}} Package */

/** @type {(...path: string[]) => string} */
const read = (...path) => readFileSync(join(...path), "utf8").replaceAll("\r\n", "\n").trim();

/** @type {Package[]} */
const packages = JSON.parse(read(process.argv[2])).packages;
const linked = new Set(read(process.argv[3]).split("\n").map((line) => line.split(" ", 2).join(" ")));

/** The parts that have each text. @type {Map<string, string[]>} */
const parts = new Map();
/** @type {(part: string, text: string) => void} */
const add = (part, text) => void parts.set(text, [...(parts.get(text) ?? []), part]);

for (const { name, version, license, source, manifest_path } of packages) {
  const folder = dirname(manifest_path);
  if (name === "rquickjs-sys") {
    add(`QuickJS-ng, from ${name} ${version}`, read(folder, "quickjs/LICENSE"));
    add(`wasi-libc and the bindings, from ${name} ${version} (${license})`, read(folder, "vendor/wasi-libc/NOTICE.md"));
  } else if (name === "service") {
    add("SQLite", read(folder, "generated/NOTICE"));
  } else if (source && linked.has(`${name} v${version}`)) {
    const files = readdirSync(folder).filter((file) => /^(licen[cs]e|copying)/i.test(file)).sort();
    // Where a crate offers a choice, we take the MIT licence.
    const mit = license.includes(" AND ") ? [] : files.filter((file) => /mit/i.test(file));
    const texts = (mit.length > 0 ? mit : files).map((file) => read(folder, file));
    add(`${name} ${version}`, texts.join("\n\n") || `Licence: ${license}`);
  }
}

console.log("# Licences of the engine for TypeScript\n");
console.log("Every module that is built from TypeScript contains these parts, except sucrase and its packages.\n");
for (const [text, names] of parts) console.log(`## ${names.join(", ")}\n\n\`\`\`\`text\n${text}\n\`\`\`\`\n`);
