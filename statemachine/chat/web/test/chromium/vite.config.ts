import { defineConfig } from "vite";

// Compiles and bundles the tests, because Node.js resolves no imports without an extension.
export default defineConfig({
  build: { ssr: "test/chromium/all.ts", outDir: "target/chromium", emptyOutDir: true, copyPublicDir: false },
});
