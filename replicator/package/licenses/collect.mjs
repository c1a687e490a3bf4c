// Writes the licence notices of the programs and of each kind of module into generated/. With --check, only compares.
//
// Cargo says which crates are linked, and the bundlers have listed their npm packages. The notices are the files that
// these packages ship, also those of code that they bundle. A part without a notice is an error; parts.mjs has what
// can't be found automatically.

import { writeFileSync } from "node:fs";
import process from "node:process";

import { crates, read } from "./crates.mjs";
import { bundled, engine, sqlite, standardLibrary, vite } from "./parts.mjs";

/** @typedef {import("./crates.mjs").Notice} Notice */

const LINUX = "--target x86_64-unknown-linux-gnu --target aarch64-unknown-linux-gnu";
const WASM = "--target wasm32-unknown-unknown";

const everywhere = [{ part: "replicator (MIT OR Apache-2.0)", text: read("LICENSE-MIT") }, ...standardLibrary()];
const typescript = [...crates(`${WASM} --manifest-path statemachine/typescript/Cargo.toml`), ...engine(), sqlite()];

/** What each file is about, and its notices. @type {Record<string, [string, Notice[]]>} */
const files = {
  all: ["the programs replicator and chat, and the modules that come with them", [
    ...crates(`${LINUX} -p replicator -p chat`),
    ...crates(`${WASM} -p *-module`),
    ...typescript,
    ...crates("--target wasm32-wasip1 --manifest-path statemachine/typescript/compiler/Cargo.toml"),
    ...bundled("statemachine/chat/web/generated/licenses.md"),
    ...bundled("replicator/tools/console/web/generated/licenses.md"),
    vite(),
  ]],
  chat: ["the program chat", crates(`${LINUX} -p chat`)],
  bytes: ["a module of bytes in Rust", crates(`${WASM} -p statemachine --all-features`)],
  service: ["a service in Rust", crates(`${WASM} -p service --features accounts,calendar`)],
  sql: ["a service in Rust with tables", [...crates(`${WASM} -p service --all-features`), sqlite()]],
  typescript: ["a service in TypeScript", typescript],
};

for (const [name, [subject, notices]] of Object.entries(files)) {
  const file = `replicator/package/licenses/generated/${name}.txt`;
  const text = format(subject, [...everywhere, ...notices]);
  if (!process.argv.includes("--check")) {
    writeFileSync(file, `${text}\n`);
  } else if (read(file) !== text) {
    console.error(`${file} is outdated: run \`make licenses\`, and commit the result`);
    process.exitCode = 1;
  }
}

/**
 * Prints each text once, below the parts that have it.
 * @param {string} subject
 * @param {Notice[]} notices
 */
function format(subject, notices) {
  /** @type {Map<string, {parts: Set<string>, text: string}>} */
  const sections = new Map();
  for (const { part, text } of notices) {
    const words = text.replace(/\s+/g, " ");
    const section = sections.get(words) ?? { parts: new Set(), text };
    section.parts.add(part);
    sections.set(words, section);
  }
  const [thick, thin] = ["=", "-"].map((line) => line.repeat(80));
  const printed = [...sections.values()].map(({ parts, text }) => [thick, ...parts, thin, text].join("\n"));
  return [`Licence notices of ${subject}.\nPass them on with every copy.`, ...printed].join("\n\n");
}
