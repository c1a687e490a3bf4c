// The text of functions, which a module keeps compressed. The packages are JavaScript, so neither side prints them anew.

import lodash from "lodash/lodash.js";
import SemVer from "semver/classes/semver.js";

/** In Node.js, functions such as `isDate` are the runtime's own. */
export const ofNestedFunctions = () =>
  lodash
    .functions(lodash)
    .filter((name) => !name.startsWith("is"))
    .map((name) => String(lodash[name]));
export const ofFunctionWithManyBlocks = () => String(lodash.runInContext);
export const ofClassAndMethodTwice = () => [SemVer, SemVer, SemVer.prototype.format].map(String);
export const ofEvaluatedText = () => [(0, eval)("(ä) => 'ö'"), new Function("a", "return a")].map(String);

export async function ofFileThatIsImportedLater() {
  return String((await import("p-timeout")).default);
}
