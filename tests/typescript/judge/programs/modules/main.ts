// Imports between ES modules, CommonJS and JSON.

import { compiled, gt } from "./all.mjs";
import sloppy from "./sloppy.cjs";
import * as versions from "./versions.cjs";

// The name "module.exports" is a marker of Node.js, which bundlers don't add.
export const namesOfNamespace = () => Object.keys(versions).filter((name) => name !== "module.exports");
export const namesOfImportCall = async () => typeof (await import("./versions.cjs")).lt;
export const exportOfAll = () => gt(2, 1);
export const defaultImportInMjs = () => compiled;
export const commonJsIsSloppyAndRunsWhenRequired = () => sloppy();
export const json = async () => (await import("./prices.json", { with: { type: "json" } })).default;
