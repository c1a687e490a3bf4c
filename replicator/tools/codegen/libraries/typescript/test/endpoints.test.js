import assert from "node:assert/strict";
import { test } from "node:test";

import { Endpoints } from "../endpoints.js";

test("page below a path finds its node, even if its route looks like a file", async (t) => {
  const route = "/users/ann@example.org";
  const location = new URL(`http://shop.example/app${route}`);
  Object.defineProperty(globalThis, "navigator", { value: {}, configurable: true });
  Object.assign(globalThis, { location });
  t.after(() => delete globalThis.location);
  // Without the header `Server-Timing` of the page itself, as in Firefox over `http:`.
  t.mock.method(globalThis, "fetch", async (url, { headers }) => {
    const isPage = headers?.accept === "text/html";
    const response = new Response(null, isPage ? { headers: { "server-timing": `page;desc="1f", path;desc="${route}"` } } : { status: 404 });
    return Object.defineProperty(response, "url", { value: url });
  });
  const endpoints = new Endpoints([""]);
  await endpoints.ready;
  assert.equal(endpoints.current, "http://shop.example/app");
  assert.equal(endpoints.page, "1f");
});

test("page of a failed node is loaded from another, unless a service worker does that", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const navigator = {};
  Object.defineProperty(globalThis, "navigator", { value: navigator, configurable: true });
  Object.assign(globalThis, { location: new URL("http://n1:7101/lots?page=2#top") });
  t.after(() => delete globalThis.location);
  t.mock.method(globalThis, "fetch", () => new Promise(() => {}));
  const endpoints = new Endpoints([""]);
  endpoints.learn(["http://n1:7101", "http://n2:7101"]);
  assert.equal(endpoints.detour, undefined);
  endpoints.leave("http://n1:7101");
  assert.equal(endpoints.detour, "http://n2:7101/lots?page=2#top");
  navigator.serviceWorker = { controller: {} };
  assert.equal(endpoints.detour, undefined);
});
