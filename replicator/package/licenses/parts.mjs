// The licence notices of the parts that Cargo doesn't list: Rust's standard library, libraries in C, and npm packages.

import { execFileSync } from "node:child_process";
import { readdirSync } from "node:fs";

import { MIT, checkTexts, crate, fileOf, noticesOf, read } from "./crates.mjs";

/** @typedef {import("./crates.mjs").Notice} Notice */

const TEXTS = "replicator/package/licenses/texts";
/** Crates in the standard library. Their notices are taken from the versions in our own Cargo.lock. */
const IN_STD = "addr2line adler2 cfg-if gimli hashbrown libc libm memchr miniz_oxide object rustc-demangle".split(" ");
/** The other libraries that come with Rust: `standardLibrary` has their notices, or only tests and macros link them. */
const OF_RUST = /^(alloc|core|dlmalloc|getopts|proc-macro|sysroot|test|unwind|(std|panic|rustc)(-.*)?|.*-builtins)$/;

/** @returns {Notice[]} */
export function standardLibrary() {
  for (const target of [[], ["--target", "wasm32-unknown-unknown"]]) {
    const folder = execFileSync("rustc", ["--print", "target-libdir", ...target], { encoding: "utf8" }).trim();
    for (const file of readdirSync(folder)) {
      const name = /^lib(\w+)-\w+\.rlib$/.exec(file)?.[1].replaceAll("_", "-");
      if (name && !OF_RUST.test(name) && !IN_STD.some((one) => one.replaceAll("_", "-") === name)) {
        throw new Error(`Rust's standard library has the crate ${name}: add it to IN_STD`);
      }
    }
  }
  // From share/doc/rust/COPYRIGHT-library.html of the toolchain.
  const holders = ["The Rust Project Developers", "2014 Alex Crichton", "2019 The Crossbeam Project Developers"];
  const copyright = holders.map((holder) => `Copyright (c) ${holder}\n`).join("");
  return [
    { part: "Rust's standard library, with backtrace and dlmalloc (MIT OR Apache-2.0)", text: `${copyright}\n${MIT}` },
    { part: "Rust's standard library: Unicode's tables", text: read(TEXTS, "unicode.txt") },
    { part: "Rust's standard library: compiler-builtins, from the LLVM Project", text: fileOf("wasmtime", "LICENSE") },
    ...IN_STD.flatMap((name) => noticesOf(crate(name))),
  ];
}

/** @returns {Notice} */
export const sqlite = () => ({ part: "SQLite, with wasi-libc", text: read("statemachine/service/generated/NOTICE") });

/** The code in C that the engine for TypeScript takes from rquickjs-sys. @returns {Notice[]} */
export function engine() {
  const unicode = /UNICODE LICENSE.*?(?=\s*\*\/)/s.exec(fileOf("rquickjs-sys", "quickjs/libunicode-table.h"));
  if (!unicode) throw new Error("the notice of Unicode's tables in QuickJS has moved");
  return [
    ...noticesOf(crate("rquickjs-sys")),
    { part: "QuickJS-ng (MIT)", text: fileOf("rquickjs-sys", "quickjs/LICENSE") },
    { part: "QuickJS-ng: Unicode's tables", text: unicode[0] },
    { part: "wasi-libc", text: read(TEXTS, "wasi-libc.txt") },
    { part: "Unicode CLDR and ICU4X: the names and patterns of Intl", text: read(TEXTS, "unicode.txt") },
  ];
}

/** Vite adds code that preloads modules to each page, and doesn't list itself. @returns {Notice} */
export const vite = () => ({
  part: "vite, from npm",
  text: `Copyright (c) 2019-present, VoidZero Inc. and Vite contributors\n\n${MIT}`,
});

/**
 * Returns the notices of the npm packages in a bundle.
 * @param {string} list The bundler's list: for each package a heading, and its licence file if it has one.
 * @returns {Notice[]}
 */
export function bundled(list) {
  const sections = [...read(list).matchAll(/^## (\S+)[^(\n]*(?:\((.*)\))?((?:\n(?!## ).*)*)/gm)];
  if (sections.length === 0) throw new Error(`${list} lists no packages`);
  return sections.flatMap(([, name, license = "MIT OR Apache-2.0", body]) => {
    const shipped = body.replace(/^```.*/gm, "").trim();
    const texts = shipped ? [shipped] : textsInHeaders(name);
    // Its licence file has only the short notice that refers to the Apache licence.
    if (name === "idb-keyval") texts.push(read("LICENSE-APACHE"));
    checkTexts(name, license, texts);
    return texts.map((text) => ({ part: `${name}, from npm`, text }));
  });
}

/**
 * Returns the notices of an npm package that has them only in the headers of its source files.
 * @param {string} name
 */
function textsInHeaders(name) {
  const apache = read("LICENSE-APACHE");
  if (name.startsWith("@connectrpc/")) return ["Copyright 2021-2026 The Connect Authors", apache];
  if (name !== "@bufbuild/protobuf") return [];
  return ["Copyright 2021-2026 Buf Technologies, Inc.", apache, read(TEXTS, "protobuf-varint.txt")];
}
