import { readdirSync } from "node:fs";

import { defineConfig } from "vite";

const page = { outDir: "generated", target: "es2022", assetsInlineLimit: 0, license: { fileName: "licenses.md" } };
// `vite build --ssr` bundles the tests, because Node.js resolves no imports without an extension.
const tests = { outDir: "target/test", copyPublicDir: false, rolldownOptions: { input: readdirSync("test").filter((name) => name.endsWith(".test.ts")).map((name) => `test/${name}`) } };

export default defineConfig(({ isSsrBuild }) => ({ base: "./", build: isSsrBuild ? tests : page, ssr: { noExternal: true } }));
