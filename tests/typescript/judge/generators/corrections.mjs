// The case of each patch that corrects QuickJS. It must give the result that its patch states.

import fs from "node:fs";

const PATCHES = new URL("../../../../statemachine/typescript/quickjs/corrections/", import.meta.url);

export const PRELUDE = `
async function check(expected, run) {
  const actual = JSON.stringify(await run());
  if (actual !== JSON.stringify(expected)) throw new Error("the result is " + actual);
}`;

export function fixedCases() {
  const cases = fs.readdirSync(PATCHES).map((file) => {
    const [, body, result] =
      /^Case:\n([^]*?)^Result: (.*)/m.exec(fs.readFileSync(new URL(file, PATCHES), "utf8")) ?? [];
    if (!body) throw new Error(`${file} lacks the line "Case:" or "Result:"`);
    return [file.replaceAll(/\W/g, "_"), `await check(${result}, async () => {\n${body}});`];
  });
  return Object.fromEntries(cases);
}
