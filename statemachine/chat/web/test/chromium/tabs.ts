// Several tabs of one browser.

import { deepEqual, equal } from "node:assert/strict";
import { test, type TestContext } from "node:test";

import type { Page } from "playwright-core";

import { Account } from "./account";
import { button, DESKTOP, message, openPage, send, setting, shows } from "./page";

const TEXTS = ["one", "two", "three"];

/** Opens ann's page, and queues `TEXTS` during an outage. Pages from `http:` addresses of other machines have no Web Locks. */
async function withQueuedTexts(t: TestContext, { hasLocks = true, staysLoggedIn = true } = {}) {
  const ann = await Account.create("ann");
  const group = await ann.createGroup("team");
  const { page, line } = await openPage(t, ann, { route: `/c/${group}`, viewport: DESKTOP, staysLoggedIn });
  const context = page.context();
  if (!hasLocks) {
    await context.addInitScript("delete Navigator.prototype.locks");
    await page.reload();
  }
  await shows(page, "created the group");
  const url = page.url();
  const openTab = async () => {
    const tab = await context.newPage();
    await tab.goto(url);
    return tab;
  };
  /** Sends a last text from each tab, which follows all that the tab has queued. Returns the other texts that have arrived. */
  const arrived = async (...tabs: Page[]) => {
    for (const [index, tab] of tabs.entries()) {
      await send(tab, `last ${index}`);
      await message(tab, `last ${index}`).waitFor();
    }
    return (await ann.history(group)).map(({ text }) => text).filter((text) => !text.startsWith("last"));
  };
  line.cut();
  for (const text of TEXTS) await send(page, text);
  return { page, line, ann, openTab, arrived };
}

for (const hasLocks of [true, false]) {
  const how = hasLocks ? "with Web Locks" : "without Web Locks";

  test(`two tabs that open at the same instant send a closed tab's messages once, ${how}`, async (t) => {
    const { page, line, openTab, arrived } = await withQueuedTexts(t, { hasLocks });
    // Close it as a user does, so that the page gets `pagehide`.
    await Promise.all([page.waitForEvent("close"), page.close({ runBeforeUnload: true })]);
    // Each tab has a cache of the local storage, which learns late of another tab's changes. This makes it later.
    await page.context().addInitScript(() => {
      const { removeItem } = Storage.prototype;
      Storage.prototype.removeItem = function (key) {
        if (key.includes(" outbox ") && key in this && !Object.hasOwn(window, "isLate")) Object.assign(window, { isLate: setTimeout(() => removeItem.call(this, key), 2_000) });
        else removeItem.call(this, key);
      };
    });
    line.mend();
    const tabs = await Promise.all([openTab(), openTab()]);
    deepEqual(await arrived(...tabs), TEXTS);
  });

  test(`an open tab shows a closed tab's messages during the outage, and sends them first, ${how}`, async (t) => {
    const { page, line, openTab, arrived } = await withQueuedTexts(t, { hasLocks });
    line.mend();
    const other = await openTab();
    await arrived(page, other);
    line.cut();
    await send(page, "four");
    await Promise.all([page.waitForEvent("close"), page.close({ runBeforeUnload: true })]);
    await other.locator(".pending", { hasText: "four" }).waitFor({ timeout: 10_000 }); // Less than the interval of periodic adoption.
    await send(other, "five");
    line.mend();
    await message(other, "five").waitFor();
    deepEqual(await arrived(other), [...TEXTS, "four", "five"]);
  });

  test(`a duplicated tab doesn't send the messages of the original again, ${how}`, async (t) => {
    const { page, line, arrived } = await withQueuedTexts(t, { hasLocks, staysLoggedIn: false });
    // A window that a page opens gets a copy of its session storage, as a duplicated tab does.
    const [copy] = await Promise.all([page.waitForEvent("popup"), page.evaluate(() => void open(location.href))]);
    await shows(copy, "No server answers yet");
    line.mend();
    await message(page, "three").waitFor();
    await page.close();
    await copy.reload();
    deepEqual(await arrived(copy), TEXTS);
  });
}

test("without Web Locks, two tabs that don't hear each other send a closed tab's messages once", async (t) => {
  const { page, line, openTab, arrived } = await withQueuedTexts(t, { hasLocks: false });
  await Promise.all([page.waitForEvent("close"), page.close({ runBeforeUnload: true })]);
  // Each tab seems suspended to the other one, and the removal of the outbox doesn't reach the other tab's cache.
  await page.context().addInitScript(() => {
    BroadcastChannel.prototype.postMessage = () => {};
    const { removeItem } = Storage.prototype;
    Storage.prototype.removeItem = function (key) {
      if (key.includes(" outbox ") && key.endsWith(" released")) return;
      removeItem.call(this, key);
    };
  });
  line.mend();
  const first = await openTab();
  await message(first, "three").waitFor();
  deepEqual(await arrived(await openTab()), TEXTS);
});

/** Suspends a tab. Returns a function that wakes it. */
async function suspend(page: Page) {
  const debug = await page.context().newCDPSession(page);
  await debug.send("Debugger.enable");
  await Promise.all([new Promise((resolve) => debug.once("Debugger.paused", resolve)), debug.send("Debugger.pause")]);
  return () => debug.send("Debugger.resume");
}

test("a tab that was suspended doesn't send the messages that another tab has adopted meanwhile", async (t) => {
  const { page, line, openTab, arrived } = await withQueuedTexts(t, { hasLocks: false });
  const wake = await suspend(page);
  line.mend();
  const other = await openTab();
  for (const text of TEXTS) {
    await button(other.locator(".pending", { has: other.getByText(text, { exact: true }), hasText: "It is unknown" }), "Try again").click();
    await message(other, text).waitFor();
  }
  await wake();
  deepEqual(await arrived(page, other), TEXTS);
});

test("messages are sent once if a suspended tab wakes before it learns that another tab has adopted them", async (t) => {
  const { page, line, openTab, arrived } = await withQueuedTexts(t, { hasLocks: false });
  const wake = await suspend(page);
  // The removal of the adopted outbox doesn't reach the suspended tab's cache of the local storage.
  await page.context().addInitScript(() => {
    const { removeItem } = Storage.prototype;
    Storage.prototype.removeItem = function (key) {
      if (key.includes(" outbox ") && key in this && !Object.hasOwn(window, "isLate")) Object.assign(window, { isLate: true });
      else removeItem.call(this, key);
    };
  });
  line.mend();
  const other = await openTab();
  await shows(other, "three");
  await wake();
  deepEqual(await arrived(page, other), TEXTS);
});

test("another tab sends the messages that a tab has left behind for another account", async (t) => {
  const { page, line, openTab, arrived } = await withQueuedTexts(t);
  await setting(page, "Keys");
  await button(page, "Switch account").click();
  line.mend();
  deepEqual(await arrived(await openTab()), TEXTS);
});

test("a logout during an outage asks about the messages of other tabs, and logs these tabs out too", async (t) => {
  const { page, line, openTab, arrived } = await withQueuedTexts(t);
  line.mend();
  const other = await openTab();
  await arrived(page, other);
  line.cut();
  await send(page, "secret");
  let questions = 0;
  other.on("dialog", () => (questions += 1));
  await setting(other, "Keys");
  await button(other.locator("dialog .row"), "Log out").click();
  for (const tab of [other, page]) await tab.locator(".login").waitFor();
  equal(await page.evaluate(() => Object.values(localStorage).join().includes("secret")), false);
  equal(questions, 1);
});
