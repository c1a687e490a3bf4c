import { deepEqual } from "node:assert/strict";
import { test } from "node:test";

import { watchPage } from "../src/net/page-version";

for (const [browser, loaded, expected] of [
  ["shows", { serverTiming: [{ name: "page", description: "1" }] }, [false, true, true]],
  ["hides", {}, [false, false, true]],
] as const) {
  test(`a new version is noticed in a browser that ${browser} the header of the open page`, async ({ mock }) => {
    const served = ["", "2", "3"];
    mock.method(performance, "getEntriesByType", () => [loaded]);
    mock.method(globalThis, "fetch", async () => {
      const id = served.shift();
      if (!id) throw new TypeError("no node answers");
      return new Response(null, { headers: { "server-timing": `page;desc="${id}"` } });
    });
    const isOld = watchPage("/");
    deepEqual([await isOld(), await isOld(), await isOld()], expected);
  });
}
