export * from "./versions.cjs";
export { default as compiled } from "./compiled.cjs";
