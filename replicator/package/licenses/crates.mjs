// Finds the licence notices of crates in their sources. Paths are relative to the project's root.

import { execFileSync } from "node:child_process";
import { readFileSync, readdirSync } from "node:fs";
import { basename, dirname, join } from "node:path";

/** @typedef {{part: string, text: string}} Notice */
/**
 * @typedef {{name: string, version: string, license: string | null, authors: string[], source: string | null,
 *   manifest_path: string}} Crate
 */

const NOTICE_FILE = /^((un)?licen[cs]e|copying|copyright|notice)(?![a-z])(?!.*\.rs$)/i;
const NOT_LINKED = /^(tests?|examples|benches|compare)\//;
/** Crates with code in C or assembly, for which we have checked that the notices cover that code. */
const WITH_C = [
  "chrono-tz",
  "libmimalloc-sys",
  "libsqlite3-sys",
  "ring",
  "rquickjs-sys",
  "signal-hook",
  "wasmtime",
  "wasmtime-internal-fiber",
];
/** Words that only the full text of a licence has. @type {Record<string, string>} */
const WORDS = {
  "Apache-2.0": "Grant of Patent License",
  "Apache-2.0 WITH LLVM-exception": "LLVM Exceptions",
  "BSD-3-Clause": "endorse or promote",
  "BSL-1.0": "Boost Software License",
  ISC: "with or without fee",
  MIT: "Permission is hereby granted, free of charge",
  "Unicode-3.0": "UNICODE LICENSE V3",
  Zlib: "must not be misrepresented",
};

/** @type {(...path: string[]) => string} */
export const read = (...path) => readFileSync(join(...path), "utf8").replace(/[ \t\r]+$/gm, "").trim();
/** The MIT licence without a copyright line. */
export const MIT = read("LICENSE-MIT").replace(/^.*?(?=Permission)/s, "");

/** @type {(line: string) => string} */
const cargo = (line) =>
  execFileSync("cargo", `${line} --locked --quiet --color never`.split(" "), { encoding: "utf8", maxBuffer: Infinity });

/** @type {Crate[]} */
const known = [".", "statemachine/typescript", "statemachine/typescript/compiler"].flatMap(
  (folder) => JSON.parse(cargo(`metadata --format-version 1 --manifest-path ${folder}/Cargo.toml`)).packages,
);

/**
 * Returns the notices of the crates that a build links. Macros and build scripts only run in the compiler.
 * @param {string} flags Cargo's flags for the build.
 */
export function crates(flags) {
  const lines = cargo(`tree ${flags} --edges normal,no-proc-macro --prefix none`).split("\n").filter(Boolean);
  const linked = new Set(lines.map((line) => line.split(" ", 2).join(" ")).sort());
  const found = [...linked].map((line) => line.split(" v")).map(([name, version]) => crate(name, version));
  return found.filter(({ source }) => source).flatMap(noticesOf);
}

/** @type {(name: string, version?: string) => Crate} */
export function crate(name, version) {
  const found = known.find((one) => one.name === name && one.version === (version ?? one.version));
  if (!found) throw new Error(`the notice of ${name} is needed, but no Cargo.lock has this crate`);
  return found;
}

/** @type {(name: string, file: string) => string} */
export const fileOf = (name, file) => read(dirname(crate(name).manifest_path), file);

/**
 * The notices have no versions, so that they change only with the licences.
 * @param {Crate} crate
 * @returns {Notice[]}
 */
export function noticesOf({ name, license, authors, manifest_path }) {
  const folder = dirname(manifest_path);
  const all = readdirSync(folder, { recursive: true, encoding: "utf8" }).filter((file) => !NOT_LINKED.test(file));
  if (all.some((file) => /\.(c|cc|cpp|s|a)$/i.test(file)) && !WITH_C.includes(name)) {
    throw new Error(`${name} bundles code in C: see that its notices cover that code, and add it to WITH_C`);
  }
  const files = all.filter((file) => NOTICE_FILE.test(basename(file))).sort();
  // Where there is a choice, we take the MIT licence.
  const isDeclined = (/** @type {string} */ file) =>
    /apache|unlicense|zlib|0bsd|-isc/i.test(basename(file)) &&
    files.some((other) => dirname(other) === dirname(file) && /-mit/i.test(basename(other)));
  const [own, nested] = [false, true].map((isNested) =>
    files.filter((file) => !isDeclined(file) && file.includes("/") === isNested),
  );
  // Some crates name no holder, or haven't filled in the template. Then the heading names their authors.
  const shipped = own.map((file) => read(folder, file).replace(/^Copyright <YEAR>.*\s*/, ""));
  const texts = shipped.length > 0 ? shipped : omittedTexts(name);
  checkTexts(name, license ?? "unknown", texts);
  const hasHolder = texts.some((text) => /^\W*copyright (\(c\)|©|\d)/im.test(text));
  const by = hasHolder || authors.length === 0 ? "" : `, by ${authors.join(", ").replace(/ <.*?>/g, "")}`;
  return [
    ...texts.map((text) => ({ part: `${name} (${license})${by}`, text })),
    ...nested.map((file) => ({ part: `${name}: ${dirname(file)}`, text: read(folder, file) })),
  ];
}

/**
 * Returns the licence of a crate that was published without one: that of a crate from the same repository, or the
 * plain text of the licence that it declares.
 * @param {string} name
 */
function omittedTexts(name) {
  if (/^(cranelift|pulley|wasmtime)-/.test(name)) return [fileOf("wasmtime", "LICENSE")];
  if (name === "tonic-prost") return [fileOf("tonic", "LICENSE")];
  if (/^(lib)?mimalloc(-sys)?$/.test(name)) return [fileOf("libmimalloc-sys", "mimalloc/LICENSE")];
  if (/^(openraft(-rt|$)|swc_|(better_scoped_tls|bytes-str|par-core)$)/.test(name)) return [read("LICENSE-APACHE")];
  return ["include_dir", "nodejs-built-in-modules", "oxc_resolver", "rquickjs-sys"].includes(name) ? [MIT] : [];
}

/**
 * Fails unless `texts` have the full text of enough licences to satisfy the SPDX expression `license`.
 * @type {(name: string, license: string, texts: string[]) => void}
 */
export function checkTexts(name, license, texts) {
  const words = texts.join(" ").replace(/\s+/g, " ");
  for (const choice of license.replace(/[()]/g, "").split(" AND ")) {
    if (!choice.split(/ OR | ?\/ ?/).some((id) => id in WORDS && words.includes(WORDS[id]))) {
      throw new Error(`${name} comes without the text of its licence, ${choice}: add it in replicator/package/licenses`);
    }
  }
}
