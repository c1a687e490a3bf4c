export { default } from "./notes.mjs";
