// Goes through all actions of the page, on a phone.

import { deepEqual, equal } from "node:assert/strict";
import { test } from "node:test";

import type { Locator, Page } from "playwright-core";

import { Account, DOCUMENT, PASSWORD, uniqueName } from "./account";
import type { Line } from "./line";
import { button, checkScreen, fill, input, LONG_GROUP, LONG_NAME, message, openPage, setting, shows, showsError, tool } from "./page";

interface Trial {
  /** The kind of the action's request or query. */
  kind: string;
  /** Prepares the action, and returns the button that starts it. */
  prepare: () => Promise<Locator>;
  /** Prepares the action after its refusal. By default, the form must have kept what the user has typed. */
  again?: () => Promise<Locator>;
  /** What the page says of the refusal. */
  refusal?: string;
  /** Waits until the page shows the success. */
  succeeded: () => Promise<unknown>;
}

/** Double-clicks an action twice. The first time it is refused. The second time it is delayed, and its response is lost. */
async function tryAction(page: Page, line: Line, { kind, prepare, again, refusal = "earlier version", succeeded }: Trial) {
  const before = line.count(kind);
  let start = await prepare();
  const refused = line.hold(kind).then((call) => call.refuse());
  await start.dblclick();
  await refused;
  await showsError(page, refusal);
  await checkScreen(page, `refused-${kind}`);

  start = (await again?.()) ?? start;
  const [element, holding] = [await start.elementHandle(), line.hold(kind)];
  await start.dblclick();
  const call = await holding;
  await page.locator(".progress, .pending").filter({ visible: true }).first().waitFor();
  await element!.evaluate((element: HTMLElement) => element.click()); // The user loses patience.
  (await call.execute())();
  await succeeded();
  await page.locator(".progress, .pending").first().waitFor({ state: "detached" });
  deepEqual(await page.getByRole("alert").filter({ hasNotText: "This account has been deleted." }).allInnerTexts(), []);
  if (line.count(kind) > 0) equal(line.count(kind) - before, 2, "one refused request, and one executed");
}

test("no action runs twice or is reported wrongly, despite double clicks, delays, lost responses and refusals", async (t) => {
  const [bob, carl] = [await Account.create("bob.with.another.long.name"), await Account.create("carl")];
  const name = uniqueName(LONG_NAME);
  const { page, line } = await openPage(t);
  const attempt = async (trial: Trial) => {
    let hasPassed = false;
    await t.test(trial.kind, () => tryAction(page, line, trial).then(() => void (hasPassed = true)));
    equal(hasPassed, true, "the later actions depend on this one");
  };
  const gone = (locator: Locator) => () => locator.waitFor({ state: "detached" });
  const isLoggedIn = () => page.locator(".me").waitFor();
  const logInForm = async (mode: string, fields: Record<string, string>) => {
    if (mode) await page.click(`#${mode}`);
    await fill(page, { name, ...fields });
    return page.locator(".login .primary");
  };
  const choose = async (account: Account) => {
    await page.getByRole("searchbox", { name: "Find people" }).fill(account.name);
    await page.getByRole("checkbox", { name: account.name }).check();
  };
  const code = page.getByRole("dialog").locator(".recovery-code code");

  await attempt({ kind: "register", prepare: () => logInForm("register", { password: PASSWORD, repeated: PASSWORD }), succeeded: isLoggedIn });
  await attempt({ kind: "setRecoveryKey", prepare: async () => button(page, "Show my code"), succeeded: () => button(page, "I have written it down").click() });

  await attempt({
    kind: "createGroup",
    prepare: async () => {
      await button(page, "New conversation").dblclick();
      await choose(bob);
      await page.getByLabel("Name of the group").fill("team");
      return button(page, "Create the group");
    },
    succeeded: () => shows(page, "You created the group"),
  });
  const [{ id: team }, ...twins] = (await bob.query({ case: "listConversations", value: {} }, "conversations")).conversations;
  deepEqual(twins, []);

  await attempt({ kind: "post", prepare: async () => (await input(page).fill("tpyo"), button(page, /^Send/)), succeeded: () => message(page, "tpyo").waitFor() });
  await attempt({
    kind: "edit",
    prepare: async () => {
      await (await tool(page, "tpyo", /^Edit/)).click();
      await input(page).fill("typo");
      return button(page, /^Save/);
    },
    again: async () => (await button(page.getByRole("alert"), "Edit").click(), button(page, /^Save/)),
    succeeded: () => message(page, "typo").waitFor(),
  });
  const unsend = () => tool(page, "typo", /^Delete/);
  await attempt({ kind: "unsend", prepare: unsend, again: unsend, succeeded: gone(message(page, "typo")) });
  await attempt({
    kind: "upload",
    prepare: async () => (await page.setInputFiles("[type=file]", DOCUMENT), button(page, /^Send/)),
    again: async () => button(page, "Try again"),
    succeeded: () => message(page, DOCUMENT.name).waitFor(),
  });
  await bob.post(team, "Hello");
  const react = () => tool(page, "Hello", /^React with 👍/);
  await attempt({ kind: "react", prepare: react, again: react, succeeded: () => page.locator(".reactions [aria-pressed=true]").waitFor() });
  await attempt({ kind: "mute", prepare: async () => button(page, /^Mute/), succeeded: () => button(page, /^Muted/).waitFor() });

  let downloads = 0;
  page.on("download", () => (downloads += 1));
  const downloaded = (count: number) => async () => downloads < count && page.waitForEvent("download");
  await attempt({ kind: "readFile", prepare: async () => page.locator("button.file"), succeeded: downloaded(1) });
  await button(page, "Members and name").click();
  await attempt({ kind: "listHistory", prepare: async () => button(page, /^Sav/), succeeded: downloaded(2) });

  await attempt({
    kind: "renameGroup",
    prepare: async () => (await page.getByLabel("Name of the group").fill(LONG_GROUP), button(page, "Rename")),
    succeeded: () => page.getByRole("heading", { name: LONG_GROUP }).waitFor(),
  });
  await attempt({
    kind: "invite",
    prepare: async () => (await button(page, "Add people").click(), await choose(carl), button(page, "Add to the group")),
    succeeded: () => button(page, `Remove ${carl.name}`).waitFor(),
  });
  await attempt({ kind: "setAdmin", prepare: async () => button(page, `Make ${bob.name} an admin`), succeeded: () => button(page, /^Dismiss/).waitFor() });
  const removal = button(page, `Remove ${carl.name}`);
  await attempt({ kind: "removeMember", prepare: async () => removal, succeeded: gone(removal) });
  await attempt({ kind: "leaveGroup", prepare: async () => button(page, "Leave the group"), succeeded: () => shows(page, "No conversations yet") });
  const { messages } = await bob.query({ case: "listHistory", value: { conversation: team } }, "messages");
  deepEqual([messages.length, downloads], [8, 2], "two messages and six notices");

  await bob.execute({ case: "post", value: { to: name, text: "Come back" } });
  await attempt({ kind: "readMany", prepare: async () => button(page, "Mark all as read"), succeeded: gone(page.locator(".badge")) });

  await attempt({
    kind: "changePassword",
    prepare: async () => {
      const form = await setting(page, "Change the password");
      await fill(form, { old: PASSWORD, password: "second", repeated: "second" });
      return button(form, "Change");
    },
    succeeded: () => shows(page, "The password is changed"),
  });
  await attempt({
    kind: "setRecoveryKey",
    prepare: async () => (await fill(await setting(page, "Recovery code"), { password: "second" }), button(page, "Make a code")),
    succeeded: () => code.waitFor(),
  });
  const shownCode = await code.innerText();

  const logOut = async () => (await setting(page, "Keys"), button(page.locator("dialog .row"), "Log out"));
  await attempt({
    kind: "endLogin",
    prepare: logOut,
    refusal: "no server has confirmed",
    again: async () => (await (await logInForm("", { password: "second" })).click(), await isLoggedIn(), logOut()),
    succeeded: () => page.locator("[name=name]:focus").waitFor(),
  });
  await attempt({ kind: "login", prepare: () => logInForm("", { password: "second" }), succeeded: isLoggedIn });
  // The refused logout has left a login.
  const other = page.locator(".logins button");
  await attempt({ kind: "endLogin", prepare: async () => (await setting(page, "Where you are logged in"), other), succeeded: gone(other) });

  await button(page, "Switch account").click();
  await attempt({
    kind: "changePassword",
    prepare: () => logInForm("recover", { code: shownCode, password: "third", repeated: "third" }),
    succeeded: () => shows(page, "Your recovery code is used up"),
  });
  await attempt({
    kind: "deleteAccount",
    prepare: async () => (await fill(await setting(page, "Delete the account"), { name }), button(page, "Delete my account")),
    succeeded: () => shows(page, "This account has been deleted."),
  });
});
