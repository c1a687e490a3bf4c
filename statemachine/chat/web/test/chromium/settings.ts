// Passwords, recovery codes and logins.

import { deepEqual, equal, notEqual } from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempDisposableSync } from "node:fs";
import { tmpdir } from "node:os";
import { test } from "node:test";

import type { Page } from "playwright-core";

import { Account, DOCUMENT, PASSWORD, uniqueName } from "./account";
import { NODE } from "./line";
import { button, checkScreen, fill, input, LONG_NAME, openPage, setting, shows, showsError, visit } from "./page";

test("a form shows its error and its progress, keeps its fields, and changes nothing after an outage", async (t) => {
  const ann = await Account.create(LONG_NAME, { hasPassword: true });
  const { page, line } = await openPage(t, ann, { hasClock: true });
  await checkScreen(page, "long-name");
  const deletion = await setting(page, "Delete the account");
  await fill(deletion, { name: "ann" });
  await page.keyboard.press("Enter");
  await showsError(page, "Nothing was deleted.");
  const form = await setting(page, "Change the password");
  await fill(form, { old: "wrong", password: "new", repeated: "new" });
  await page.keyboard.press("Enter");
  await showsError(page, /password is wrong/i);
  await checkScreen(page, "wrong-password");

  line.cut();
  await fill(form, { old: PASSWORD });
  await page.keyboard.press("Enter");
  await shows(page, "No server answers yet");
  await button(page, /^Close/).click();
  await page.clock.fastForward(30_000);
  await shows(page, "Changing the password: No server answers. Nothing was changed.");
  await checkScreen(page, "late-outcome");
  equal(line.count("changePassword"), 1);
});

test("a new password is typed twice, a wrong guess isn't kept, and only the valid recovery code is shown", async (t) => {
  const { page, line } = await openPage(t);
  const name = uniqueName(LONG_NAME);
  await fill(page, { name, password: "a guess" });
  await button(page, "Log in").click();
  await showsError(page, /wrong/);
  equal(await page.locator(".login :focus").count(), 1);
  await page.click("#recover");
  equal(await page.getByLabel("New password", { exact: true }).inputValue(), "");
  for (const mode of ["#login", "#register"]) await page.click(mode);
  await fill(page, { password: PASSWORD, repeated: "a typo" });
  await page.keyboard.press("Enter");
  await showsError(page, "The two passwords differ.");
  await checkScreen(page, "register");
  equal(line.count("register"), 0);
  await fill(page, { repeated: PASSWORD });
  await page.keyboard.press("Enter");

  const codes = page.locator(".recovery-code code");
  await button(page, "Show my code").click();
  const first = await codes.innerText();
  await checkScreen(page, "code");
  const form = await setting(page, "Recovery code");
  await button(form, "I have written it down").click();
  await fill(form, { password: PASSWORD });
  await page.keyboard.press("Enter");
  const second = await form.locator("code").innerText();
  notEqual(second, first);
  deepEqual(await codes.allInnerTexts(), [second, second]);
  await fill(await setting(page, "Change the password"), { old: PASSWORD, password: "new", repeated: "new" });
  await page.keyboard.press("Enter");
  await shows(page, "The password is changed");
  equal(await codes.count(), 0);
});

test("logging in again replaces this browser's login", async (t) => {
  const ann = await Account.create("ann", { hasPassword: true });
  const { page } = await openPage(t, ann, { staysLoggedIn: false });
  await setting(page, "Keys");
  await button(page, "Switch account").click();
  await button(page, `Continue as ${ann.name}`).waitFor();
  await fill(page, { name: ann.name, password: PASSWORD });
  await page.keyboard.press("Enter");
  await page.locator(".me").waitFor();
  await t.waitFor(
    async () => {
      const { logins } = await ann.query({ case: "getAccount", value: {} }, "accountDetails");
      deepEqual(logins.map(({ device }) => device).filter(Boolean), ["Chrome on Linux"]);
    },
    { timeout: 30_000 },
  );
});

for (const staysLoggedIn of [true, false]) {
  test(`a page ${staysLoggedIn ? "with" : "without"} “Stay logged in” gets ${staysLoggedIn ? "" : "no "}notifications after it is closed`, async (t) => {
    const setContact = (url: string) => {
      using folder = mkdtempDisposableSync(`${tmpdir()}/settings-`);
      execFileSync(process.env.CHAT_PROGRAM!, ["settings", `web_push_contact=${url}`], { env: { CHAT_ENDPOINTS: new URL(NODE).host, CHAT_STATE_DIR: folder.path } });
    };
    setContact("mailto:ops@example.org");
    t.after(() => setContact(""));
    const { page } = await openPage(t, await Account.create("ann"), { staysLoggedIn });
    // A push service that only notes the request.
    await page.addInitScript(() => {
      const subscribe = () => new Promise(() => Object.assign(window, { hasSubscribed: true }));
      const registration = Promise.resolve({ pushManager: { getSubscription: async () => null, subscribe } });
      Object.defineProperty(navigator, "serviceWorker", { value: { register: () => registration, ready: registration, addEventListener() {} } });
      Object.defineProperty(Notification, "permission", { value: "granted" });
    });
    await page.reload();
    await (await setting(page, "Where you are logged in")).getByText("This browser").waitFor();
    equal(await page.evaluate("window.hasSubscribed === true"), staysLoggedIn);
  });
}

/** Returns whether the local storage has the draft's text, and how many files IndexedDB has. */
const leftovers = (page: Page) =>
  page.evaluate(async () => {
    const done = <T>(request: IDBRequest<T>) => new Promise<T>((resolve) => (request.onsuccess = () => resolve(request.result)));
    const database = await done(indexedDB.open("chat.files"));
    return [Object.values(localStorage).join().includes("secret"), await done(database.transaction("files").objectStore("files").count())];
  });

for (const end of ["a login only for the tab", "a logout", "the account's deletion", "the account's deletion while the page is closed"]) {
  test(`no draft stays in the browser after ${end}`, async (t) => {
    const ann = await Account.create("ann");
    const staysLoggedIn = end !== "a login only for the tab";
    const { page, line } = await openPage(t, ann, { route: `/to/${ann.name}`, staysLoggedIn });
    const has = (expected: unknown[]) => t.waitFor(async () => deepEqual(await leftovers(page), expected), { timeout: 30_000 });
    await page.setInputFiles("[type=file]", DOCUMENT);
    await input(page).fill("secret");
    await shows(page, DOCUMENT.name);
    if (staysLoggedIn) await has([true, 1]);
    if (!staysLoggedIn) {
      await page.reload();
      equal(await input(page).inputValue(), "secret");
      await shows(page, "Please choose it again.");
    } else if (end === "a logout") {
      await visit(page, "/");
      await setting(page, "Keys");
      await button(page.locator("dialog .row"), "Log out").click();
    } else {
      if (end.endsWith("closed")) await page.goto(`${line.url}icon.svg`);
      await ann.execute({ case: "deleteAccount", value: {} });
      if (end.endsWith("closed")) await page.goto(line.url);
      await showsError(page, "This account has been deleted.");
      equal(await button(page, /^Continue as/).count(), 0);
    }
    await has([false, 0]);
  });
}
