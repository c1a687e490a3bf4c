import js from "@eslint/js";
import { defineConfig } from "eslint/config";
import globals from "globals";
import typescript from "typescript-eslint";

/** Rules against valid but unusual TypeScript, which the judge's programs are there to try. */
const UNUSUAL_SYNTAX = [
  "@typescript-eslint/no-duplicate-enum-values",
  "@typescript-eslint/no-empty-object-type",
  "@typescript-eslint/no-explicit-any",
  "@typescript-eslint/no-namespace",
  "@typescript-eslint/no-require-imports",
  "@typescript-eslint/no-unsafe-declaration-merging",
  "@typescript-eslint/no-unused-expressions",
  "@typescript-eslint/no-unused-vars",
  "@typescript-eslint/prefer-namespace-keyword",
  "no-sparse-arrays",
  "no-unexpected-multiline",
  "no-var",
  "no-with",
  "prefer-const",
];

export default defineConfig(
  js.configs.recommended,
  typescript.configs.recommended,
  { languageOptions: { globals: { ...globals.browser, ...globals.node } } },
  { files: ["**/judge/programs/**"], rules: Object.fromEntries(UNUSUAL_SYNTAX.map((rule) => [rule, "off"])) },
);
