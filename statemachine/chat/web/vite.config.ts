import { defineConfig } from "vite";

export default defineConfig({
  // A proxy may serve the page below a path.
  base: "./",
  build: {
    outDir: "generated",
    target: "es2022",
    // A single script and a single style sheet, because the page is small, and each file is a request.
    rolldownOptions: { output: { codeSplitting: false } },
    assetsInlineLimit: 0,
    license: { fileName: "licenses.md" },
  },
});
