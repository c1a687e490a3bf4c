// Tries each action of the console with a double click, and with a refusal, a lost response and a delayed response.

import { equal, match } from "node:assert/strict";
import { join } from "node:path";

import { button, closeDialog, goTo, hasNone, intercept, row, section, shows } from "./browser.mjs";
import { FOLDER } from "./programs.mjs";

const REFUSAL = "refused for the test";

const respondWith = (route, ...lines) => route.fulfill({ body: lines.map((line) => `${JSON.stringify(line)}\n`).join("") });

/** Responds as a command that prints a result and fails nevertheless, or as a demo that rejects a fault. */
function refuse(route) {
  const error = { error: { message: REFUSAL } };
  if (route.request().url().endsWith("faults")) return route.fulfill({ status: 409, json: error });
  return respondWith(route, { output: {} }, error, { exit_code: 1 });
}

/**
 * Runs one action three times, of which only the last reaches the console.
 *
 * `prepare` brings the page to the point where `trigger` starts the action. `scope` is where its status belongs, and `done`
 * waits until the page shows that it has succeeded. An action that `isRead` has no unknown outcome. If `output` is given,
 * it takes the place of the command's.
 */
async function tryAction(page, { scope, prepare, trigger, done, isRead = false, output }) {
  const attempt = async (respond, check) => {
    const { bodies, end } = await intercept(page, respond);
    await trigger();
    await check();
    await end();
    equal(bodies.length, 1, `it was sent ${bodies.length} times: ${bodies}`);
  };
  await prepare?.();
  await attempt(refuse, async () => {
    await shows(scope.locator(".error"), REFUSAL);
    await hasNone(scope.locator(".success, .unknown"));
  });
  await attempt((route) => route.abort("connectionreset"), async () => {
    await (isRead ? shows(scope.locator(".error"), "doesn't respond") : shows(scope.locator(".unknown"), "may or may not"));
    await hasNone(scope.locator(".success"));
  });
  if (await page.locator("dialog").count()) {
    await hasNone(button(scope, "Run"), "a command with an unknown outcome can be repeated");
    await closeDialog(page);
    await prepare();
  }
  const delay = Promise.withResolvers();
  await attempt((route) => delay.promise.then(() => (output ? respondWith(route, { output }, { exit_code: 0 }) : route.continue())), async () => {
    await scope.locator(".running").or(scope.and(page.locator("[aria-busy=true]"))).waitFor();
    await hasNone(scope.locator(".success, .error, .unknown"));
    delay.resolve();
    await done();
    await hasNone(scope.locator(".error, .unknown"));
  });
}

/** Two clicks at the same place, with enough time between them for a fast response. */
const doubleClick = (locator) => () => locator.dblclick({ delay: 40 });

/** Tries the action of the dialog that `opener` opens. `fill` fills in its form, and `result` matches the dialog's report. */
function tryDialog(page, opener, { fill, result = /^Done/, output } = {}) {
  const scope = page.locator("dialog");
  const prepare = async () => {
    await fill?.();
    await doubleClick(opener)();
  };
  const done = async () => {
    match(await scope.locator(".success, .error, .unknown").textContent(), result);
    await closeDialog(page);
  };
  return tryAction(page, { scope, prepare, trigger: doubleClick(button(scope, "Run")), done, output });
}

export async function tryDataActions(t, { page, sql }) {
  await goTo(page, "Data");
  const edits = async () => (await sql("select edits from items where id = 3"))[0][0];
  await t.test("call", async () => {
    const scope = section(page, "Methods");
    await scope.getByLabel(/^id/).fill("3");
    await tryAction(page, { scope, trigger: doubleClick(button(scope, "Send")), done: () => scope.locator(".json").waitFor() });
    equal(await edits(), 1);
  });
  await t.test("sql --write", async () => {
    const fill = async () => {
      await page.getByLabel("Statement").fill("update items set edits = edits + 1 where id = 3");
      await button(section(page, "SQL"), "Ask").click();
    };
    await tryDialog(page, button(page, "Change the data…"), { fill });
    equal(await edits(), 2);
  });
  for (const format of ["CSV", "JSON lines"]) {
    await t.test(`export as ${format}`, async () => {
      const scope = section(page, "State");
      await tryAction(page, { scope, trigger: doubleClick(button(scope, format)), done: () => page.waitForEvent("download"), isRead: true });
    });
  }
}

export async function tryOperateActions(t, { page }) {
  await goTo(page, "Operate");
  const modules = section(page, "Modules");
  const upload = () => modules.locator("[type=file]").setInputFiles(join(FOLDER, "second.wasm"));
  await t.test("module upload", () => tryAction(page, { scope: modules, trigger: upload, done: () => button(page.locator("dialog"), "Cancel").click() }));
  // Real nodes would keep the module for a minute after its upload.
  await t.test("module remove", () => tryDialog(page, button(modules, "Delete…"), { output: { nodes: [{ node_id: "n1", result: "removed" }] } }));
  await t.test("module activate", () => tryDialog(page, button(modules, "Activate…")));
  await t.test("module rollback", async () => {
    const compared = shows(page.locator("dialog"), "Both modules have executed the log");
    await Promise.all([compared, tryDialog(page, button(modules, "Roll back…"))]);
  });
  await t.test("snapshot save", () => Promise.all([page.waitForEvent("download"), tryDialog(page, button(page, "Save a backup…"))]));
  await t.test("limits", () => tryDialog(page, button(page, "Change…"), { fill: () => page.getByLabel("Recent events").fill("3 MiB"), result: /is 3 MiB/ }));
  await t.test("workflows --cancel", () => tryDialog(page, button(row(page, "Workflows", /reservation-1 /), "Cancel…")));
  await t.test("workflows --end", () => tryDialog(page, button(row(page, "Workflows", "faulty"), "End…")));
  await t.test("timers --end", () => tryDialog(page, button(row(page, "Timers", "remind"), "End…")));
  await t.test("fetches --give-up", () => tryDialog(page, button(page, "Give up…")));
  await t.test("logout", () => tryDialog(page, button(page, "Log out…"), { fill: () => page.getByLabel("User", { exact: true }).fill("openid:https://id.example#7"), result: /wasn't logged in/ }));
}

/** Adds the node `extra` and removes it again, and replaces the third of the `nodes` by `successor`. */
export async function tryMemberActions(t, { page, nodes, extra, successor }) {
  const member = ({ name }) => row(page, "Members", name);
  const fill = (node, purpose) => async () => {
    await page.getByLabel("Client address of a blank node").fill(node.address);
    await page.getByLabel("What the node is for").selectOption(purpose);
  };
  await t.test("member add", () => tryDialog(page, button(page, "Add…"), { fill: fill(extra, "") }));
  await t.test("member promote", () => tryDialog(page, button(member(extra), "Give a vote…")));
  await t.test("member remove", () => tryDialog(page, button(member(extra), "Remove…")));
  await t.test("member replace", () => tryDialog(page, button(page, "Add…"), { fill: fill(successor, nodes[2].name) }));
  await t.test("member transfer", () => tryDialog(page, button(member(successor), "Make primary…")));
  await t.test("snapshot take", async () => {
    await goTo(page, "Cluster");
    await page.locator(".face", { hasText: successor.name }).click();
    await tryDialog(page, button(page, "Take an image"));
    await button(page.locator(".details"), "Close").click();
  });
}

/** Tries the faults of a demo with one node, and undoes them. */
export async function tryFaults(t, page) {
  const [card, details, toolbar] = [page.locator(".node"), page.locator(".details"), page.locator(".toolbar")];
  const undoBy = async (act) => {
    await Promise.all([page.waitForResponse(/api\/faults$/), act()]);
    await details.locator(".running").waitFor({ state: "detached" });
  };
  const tryButton = async (scope, name, undo) => {
    await tryAction(page, { scope, trigger: doubleClick(button(scope, name)), done: () => button(scope, undo).waitFor() });
    await undoBy(() => button(scope, undo).click());
  };
  const trySelect = async (label, value) => {
    const select = details.getByLabel(label);
    await tryAction(page, { scope: details, trigger: () => select.selectOption(value), done: () => details.locator(".running").waitFor({ state: "detached" }) });
    equal(await select.inputValue(), value);
    await undoBy(() => select.selectOption("0"));
  };
  await t.test("disconnect", () => tryButton(card, "Disconnect n1", "Connect n1"));
  await card.locator(".face").click();
  await t.test("freeze", () => tryButton(details, "Freeze", "Let it continue"));
  await t.test("slow down", () => trySelect("Slow down", "20"));
  await t.test("clock", () => trySelect("Clock", "60"));
  await button(details, "Close").click();
  await t.test("kill", () => tryButton(card, "Kill n1", "Start n1"));
  const isIdle = () => toolbar.and(page.locator("[aria-busy=false]")).waitFor();
  await t.test("load", () => tryAction(page, { scope: toolbar, trigger: () => toolbar.locator("input").fill("1"), done: isIdle }));
  await t.test("kill the primary", () => tryAction(page, { scope: toolbar, trigger: doubleClick(toolbar.locator(".kill")), done: () => button(card, "Start n1").waitFor() }));
}
