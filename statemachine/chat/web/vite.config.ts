import { defineConfig } from "vite";

/**
 * Lets the page start at the routes of earlier versions, such as /c/17. The relative addresses of its script and style
 * sheet fail there, so this adds absolute ones. Browsers load each file only once.
 */
const startsAtOldRoutes = {
  name: "starts-at-old-routes",
  transformIndexHtml: {
    order: "post",
    handler: (html: string) => html.replace(/^.*"\.\/assets\/.*$/gm, (line) => `${line}\n${line.replace('"./', '"/')}`),
  },
} as const;

export default defineConfig({
  // A proxy may serve the page below a path.
  base: "./",
  plugins: [startsAtOldRoutes],
  build: {
    outDir: "generated",
    target: "es2022",
    // A single script and a single style sheet, because the page is small, and each file is a request.
    rolldownOptions: { output: { codeSplitting: false } },
    assetsInlineLimit: 0,
    license: { fileName: "licenses.md" },
  },
});
