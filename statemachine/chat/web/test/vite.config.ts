import { readdirSync } from "node:fs";

import { defineConfig } from "vite";

// Compiles and bundles the tests, because Node.js resolves no imports without an extension.
export default defineConfig({
  build: {
    outDir: "target/test",
    emptyOutDir: true,
    copyPublicDir: false,
    rolldownOptions: { input: readdirSync("test").filter((name) => name.endsWith(".test.ts")).map((name) => `test/${name}`) },
  },
  ssr: { noExternal: true },
});
