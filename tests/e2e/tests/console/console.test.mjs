// Tests in Chromium that the console shows only what is true. The tests share a browser and a cluster, and run in order.

import { deepEqual, doesNotMatch, equal, match, rejects } from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, watch, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { after, test } from "node:test";
import { fileURLToPath } from "node:url";

import { tryDataActions, tryFaults, tryMemberActions, tryOperateActions } from "./actions.mjs";
import { button, checkLayout, closeDialog, goTo, hasNone, intercept, launch, open, row, section, shows, VIEWPORTS, watchMoves } from "./browser.mjs";
import { execute, FOLDER, newNode, startConsole, startDemo, startNode } from "./programs.mjs";

// A server that never responds keeps the service's fetch pending.
const silentServer = createServer(() => {}).listen(0, "127.0.0.1");
await once(silentServer, "listening");
const silentHost = `127.0.0.1:${silentServer.address().port}`;
const settings = `[[fetch_host]]\nhost = '${silentHost}'\n`;

const nodes = ["n1", "n2", "frankfurt_rack_17_behind_the_second_switch_from_the_left_node_03"].map(newNode);
for (const node of nodes) startNode(node, nodes, settings);
const replicator = (...words) => execute("replicator", words, { REPLICATOR_ENDPOINTS: nodes.map(({ address }) => address).join() });
const json = async (...words) => JSON.parse(await replicator(...words, "-o", "json"));
const sql = async (...words) => (await json("sql", ...words)).rows;

await replicator("module", "build", fileURLToPath(new URL("app", import.meta.url)), "--out", "first.wasm");
// An empty custom section gives the same code another hash.
for (const name of ["second", "latest"]) writeFileSync(join(FOLDER, `${name}.wasm`), Buffer.concat([readFileSync(join(FOLDER, "first.wasm")), Buffer.from(`\0\x07\x06${name}`)]));
await replicator("init", "--module", "first.wasm");
await replicator("call", "prepare", `http://${silentHost}/${"long".repeat(20)}`);

const browser = await launch();
const served = await startConsole(nodes[0].address);
const page = await open(browser, served.address);
const dialog = page.locator("dialog");

after(async () => {
  await browser.close();
  silentServer.close().closeAllConnections();
  await Promise.all([served, ...nodes].map(({ stop }) => stop("SIGKILL")));
});

/** Loads a tab anew, so that a test depends on nothing that an earlier one has left on the page. */
async function reload(tab) {
  await page.unrouteAll();
  await page.goto("about:blank");
  await page.goto(`${home}#${tab}`);
}
const home = page.url();

async function download(format) {
  const [file] = await Promise.all([page.waitForEvent("download"), button(page, format).click()]);
  return readFileSync(await file.path(), "utf8");
}

test("a write that the operator stops waiting for is never said not to have run", async () => {
  await reload("data");
  await page.getByLabel("Statement").fill("update items set listed = 0 where id = 2");
  await button(section(page, "SQL"), "Ask").click();
  await button(page, "Change the data…").click();
  const executed = Promise.withResolvers();
  await intercept(page, (route) => route.fetch().then(executed.resolve));
  await button(dialog, "Run").click();
  await executed.promise;
  deepEqual(await sql("select listed from items where id = 2"), [[0]]);
  for (let times = 0; times < 3; times++) await page.keyboard.press("Escape");
  await button(dialog, "Stop waiting").click();
  await shows(dialog, "may or may not have taken effect");
  await checkLayout(page, "unknown");
  await closeDialog(page);
  await hasNone(page.getByText("not executed"));
});

test("a request that the browser sends again runs once, and its outcome is unknown", async () => {
  await reload("data");
  await intercept(page, (route) => route.fetch().then(() => route.continue()));
  await section(page, "Methods").getByLabel(/^id/).fill("2");
  await button(page, "Send").click();
  await shows(section(page, "Methods"), "may or may not have taken effect");
  deepEqual(await sql("select edits from items where id = 2"), [[1]]);
});

test("a form sends only what was filled in, and once at a double click", async () => {
  await reload("data");
  const form = section(page, "Methods");
  const { bodies } = await intercept(page, (route) => route.continue());
  await form.getByLabel(/^id/).fill("1");
  await form.getByLabel(/^name/).fill("green tea");
  await button(form, "Send").dblclick();
  await form.locator(".json").waitFor();
  // The form is higher than its panel, which must scroll to the response.
  await page.waitForFunction((json) => json.getBoundingClientRect().bottom <= json.closest("section").getBoundingClientRect().bottom, await form.locator(".json").elementHandle());
  equal(bodies.length, 1);
  deepEqual(await sql("select name, listed, edits from items where id = 1"), [["green tea", 1, 1]]);
  await form.getByLabel(/^id/).fill("1.000");
  await button(form, "Send").click();
  await shows(form.locator(".error"), "is no integer");
});

test("a form sends texts as they are, and no mistyped JSON", async () => {
  await reload("data");
  const form = section(page, "Methods");
  await form.getByLabel(/^Method/).selectOption("echo");
  const ask = async (label, text) => {
    await form.getByLabel(label).fill(text);
    await button(form, "Ask").click();
  };
  await ask(/^name/, "null");
  await shows(form.locator(".json"), "null: none");
  await form.getByLabel(/^size/).selectOption({ index: 1 });
  await ask(/^tags/, '["a", "b",]');
  await shows(form.locator(".error"), "is no JSON");
  await ask(/^tags/, '["a", "b"]');
  await shows(form.locator(".json"), "null: a+b");
  // Linux allows 128 KiB for each word of a command line.
  await ask(/^name/, "x".repeat(140_000));
  await shows(form.locator(".error"), "too long for the console");
});

test("tables and downloads have a row that was added from outside", async () => {
  await reload("data");
  const state = section(page, "State");
  await button(state, "items 3").click();
  await sql("--write", "insert into items (id, name) values (4, 'from outside')");
  match(await download("JSON lines"), /from outside/);
  await page.reload();
  await state.locator(".collections").waitFor();
  equal(await button(state, "items 4").count(), 1);
});

test("a download is the output of `export`, which keeps empty texts apart from nulls", async () => {
  await reload("data");
  await section(page, "State").getByRole("button", { name: /^items \d/ }).click();
  const file = await download("CSV");
  equal(file, await replicator("export", "items", "--format", "csv"));
  match(file, /\n2,"",.*\r\n3,,/);
});

test("a filter finds a time as it is shown", async () => {
  await page.getByLabel("Filter", { exact: true }).fill("2020-09-13 12:26:40 UTC");
  await shows(section(page, "State"), "1 to 1 of 1");
  await section(page, "SQL").getByRole("button", { name: /^items_that/ }).click();
  await shows(section(page, "SQL"), "0 rows");
  await checkLayout(page, "data");
});

test("a limit is parsed by its flag", async () => {
  await reload("operate");
  const sessions = async () => (await json("limits")).limits.find(({ name }) => name === "sessions").value;
  const before = await sessions();
  for (const [text, result] of [["100.000", /without separators/], ["100,000", /without separators/], ["0", /more than 0/], ["99999", /The limit is 99999/]]) {
    equal(await sessions(), before);
    await page.getByLabel("Open sessions").fill(text);
    await button(page, "Change…").click();
    await button(dialog, "Run").click();
    match(await dialog.locator(".error, .success").textContent(), result);
    await closeDialog(page);
  }
  equal(await sessions(), 99_999);
});

test("a limit that is being typed outlasts a failed load", async () => {
  await reload("operate");
  await page.getByLabel("Open sessions").fill("5000");
  await page.route(/api\/run$/, (route) => route.abort());
  await shows(section(page, "Limits"), "doesn't respond");
  await page.unrouteAll();
  equal(await page.getByLabel("Open sessions").inputValue(), "5000");
});

test("every run can be reached, and a cancelled one is shown as cancelled once it has cleaned up", async () => {
  await reload("operate");
  const runs = section(page, "Workflows");
  await shows(runs, "6 more aren't shown");
  await button(runs, "Show more").click();
  await runs.locator("li").nth(35).waitFor();
  await button(row(page, "Workflows", "reservation-35"), "Cancel…").click();
  await button(dialog, "Run").click();
  await closeDialog(page);
  await shows(row(page, "Workflows", "reservation-35"), "cancelled");
  await runs.getByLabel("Id of a run").fill("reservation-34");
  await page.keyboard.press("Enter");
  await runs.locator("li").nth(1).waitFor({ state: "detached" });
  await shows(runs, "reservation-34");
});

test("the timer that deletes old runs can't be ended", async () => {
  await row(page, "Timers", "$forget_runs").waitFor();
  await hasNone(button(row(page, "Timers", "$forget_runs"), "End…"));
  const [{ id }] = (await json("timers", "--method", "$forget_runs")).timers;
  await rejects(replicator("timers", "--end", String(id)), /can't be ended/);
  await checkLayout(page, "operate");
});

test("the cluster and its logs fit a phone, with a long name", async () => {
  await goTo(page, "Logs");
  await shows(page.locator(".logs"), "this step always fails");
  await checkLayout(page, "logs");
  await goTo(page, "Cluster");
  await page.locator(".face", { hasText: nodes[2].name }).click();
  await shows(page, "Continuous backup");
  await checkLayout(page, "cluster");
});

test("no control moves when a section loads", async () => {
  const loadedByTab = {
    Data: [section(page, "State").locator(".record"), button(page, "Send"), button(section(page, "SQL"), "items")],
    Requests: [page.locator(".request")],
    Logs: [page.locator(".logs td")],
    Operate: [button(page, "Give up…"), ...["Modules", "Members", "Limits", "Workflows", "Timers", "Who has changed the cluster"].map((name) => row(page, name))],
  };
  for (const viewport of VIEWPORTS) {
    await page.setViewportSize(viewport);
    for (const [tab, loaded] of Object.entries(loadedByTab)) {
      const watching = Promise.withResolvers();
      await page.goto("about:blank");
      await page.route(/api\//, (route) => watching.promise.then(() => route.continue()));
      await page.goto(`${home}#${tab.toLowerCase()}`);
      const listMoved = await watchMoves(page);
      watching.resolve();
      for (const element of loaded) await element.first().waitFor();
      await page.unrouteAll({ behavior: "wait" });
      deepEqual(await listMoved(), [], `in ${tab} at ${viewport.width} px`);
    }
  }
});

test("a load that fails says so, and is repeated", async () => {
  await reload("cluster");
  await page.route(/api\/(run|state)$/, (route) => route.abort());
  await goTo(page, "Data");
  for (const name of ["SQL", "State", "Methods"]) await shows(section(page, name), "doesn't respond");
  await page.unrouteAll();
  for (const name of ["SQL", "State", "Methods"]) await section(page, name).locator(".error").waitFor({ state: "detached" });
  await button(section(page, "SQL"), "items").waitFor();
});

const [extra, successor] = ["extra", "successor"].map(newNode);

test("no action runs twice or is reported wrongly, with a double click, a refusal, or a lost or delayed response", async (t) => {
  await reload("cluster");
  await tryDataActions(t, { page, sql });
  await tryOperateActions(t, { page });
  nodes.push(startNode(extra, [], `votes = false\n${settings}`), startNode(successor, [], settings));
  await tryMemberActions(t, { page, nodes, extra, successor });

  const demo = await startDemo("--nodes", "1");
  t.after(() => demo.stop());
  const demoPage = await open(browser, demo.address);
  await tryFaults(t, demoPage);
  await demoPage.close();
});

test("removed and replaced nodes no longer count when they are stopped", async () => {
  await Promise.all([extra, nodes[2]].map(({ stop }) => stop()));
  await page.locator(".node").nth(3).waitFor({ state: "detached" });
  await shows(page, "3 of 3 nodes are active");
});

test("a refusal is shown, although the command has printed a result", async () => {
  // The log needs the first module. The page offers to delete it once it is neither the active nor the previous one.
  for (const name of ["second", "latest"]) await replicator("module", "activate", `${name}.wasm`);
  await reload("operate");
  await button(page, "Delete…").click();
  await button(dialog, "Run").click();
  equal(await dialog.locator(".error, .success").getAttribute("class"), "error");
  await checkLayout(page, "refusal");
});

test("the other nodes serve when the only given one is stopped", async () => {
  await nodes[0].stop();
  await reload("data");
  await button(section(page, "SQL"), "items").click();
  await shows(section(page, "SQL"), "4 rows");
  await goTo(page, "Cluster");
  await shows(page, "2 of 3 nodes are active");
});

test("no member is shown after the console has ended", async () => {
  await goTo(page, "Operate");
  await row(page, "Members", "n2").waitFor();
  await served.stop();
  await shows(section(page, "Members"), "The console doesn't respond");
  await hasNone(section(page, "Members").locator("li"));
  await page.close();
  await Promise.all(nodes.map(({ stop }) => stop()));
});

test("a change that was made is never said to have failed when its node is killed, and the majority is lost", async (t) => {
  await Promise.all(nodes.map(({ stop }) => stop()));
  const pair = ["killed", "kept"].map((name, place) => ({ ...nodes[place], name: `${name}_node` }));
  const [killed, kept] = pair.map((node) => startNode(node, [], settings));
  t.after(() => Promise.all(pair.map(({ stop }) => stop("SIGKILL"))));
  await replicator("init", "--module", "first.wasm", `--endpoints=${killed.address}`);
  await replicator("member", "add", kept.address, `--endpoints=${killed.address}`);
  const [log, endpoints] = [join(FOLDER, `${killed.name}.log`), `--endpoints=${killed.address},${kept.address}`];
  // An activation is sent to the follower, and a removal to the node that stays.
  for (const [primary, line, command] of [
    [kept, "swapping in another module", ["module", "activate", "second.wasm", "--timeout=15"]],
    [killed, `remove ${kept.name}`, ["member", "remove", kept.name]],
  ]) {
    await replicator("member", "transfer", primary.name, endpoints);
    const watcher = watch(log, () => readFileSync(log, "utf8").includes(line) && killed.stop("SIGKILL"));
    // The response may be faster than the kill.
    const error = await replicator(...command, endpoints, "-o", "json").then(() => undefined, (error) => error);
    watcher.close();
    if (error) match(error.stderr, /"outcome_unknown":true/);
    await killed.stop("SIGKILL");
    startNode(killed, [], settings);
    await replicator("query", endpoints, "--deadline=60", "count");
  }
});

test("a request of the chat shows only its own changes, and a demo offers only the faults that it has", async (t) => {
  const demo = await startDemo("--nodes", "1", "--data-dir", join(FOLDER, "kept"));
  t.after(() => demo.stop());
  const variables = { CHAT_ENDPOINTS: demo.endpoints, CHAT_PASSWORD: "only for this test", CHAT_STATE_DIR: join(FOLDER, "chat") };
  const chat = (...words) => execute("chat", words, variables);
  for (const name of ["alice", "bob"]) for (const command of ["register", "login"]) await chat(command, name);
  // The chat stores its logins in the order of their last use, which this request changes.
  await chat("--user", "alice", "send", "bob", "Are you there?");
  const demoPage = await open(browser, demo.address);
  t.after(() => demoPage.close());
  await button(demoPage, "Kill n1").waitFor();
  await hasNone(button(demoPage, "Disconnect n1"));
  await goTo(demoPage, "Requests");
  await demoPage.locator(".request", { hasText: "Are you there?" }).click();
  await shows(demoPage.locator(".changed"), "Are you there?");
  await hasNone(demoPage.locator(".changed dt", { hasText: "login" }));
  await checkLayout(demoPage, "requests");
});

test("on a phone, the chat shows its selected collection, the number of its nodes, and no error for its timers", async (t) => {
  const demo = await startDemo("--nodes", "5");
  t.after(() => demo.stop());
  // The page selects the largest collection, which messages move to a later row of the box.
  const variables = { CHAT_ENDPOINTS: demo.endpoints, CHAT_PASSWORD: "only for this test", CHAT_STATE_DIR: join(FOLDER, "phone") };
  for (const command of ["register", "login"]) await execute("chat", [command, "alice"], variables);
  for (let sent = 0; sent < 10; sent++) await execute("chat", ["--user", "alice", "send", "alice", "A note"], variables);
  const demoConsole = await startConsole(demo.endpoints);
  t.after(() => demoConsole.stop());
  const demoPage = await open(browser, demoConsole.address);
  t.after(() => demoPage.close());
  await demoPage.setViewportSize(VIEWPORTS[0]);
  await goTo(demoPage, "Data");
  const isInView = await demoPage.locator('.collections [aria-pressed="true"]').evaluate((pressed) => {
    const [inner, outer] = [pressed, pressed.parentElement].map((element) => element.getBoundingClientRect());
    return inner.top >= outer.top - 1 && inner.bottom <= outer.bottom + 1;
  });
  equal(isInView, true, "the selected collection is scrolled out of its box");
  await goTo(demoPage, "Operate");
  await shows(section(demoPage, "Members").getByRole("heading"), "5 nodes");
  await shows(section(demoPage, "Timers"), "isn't a service");
  await hasNone(section(demoPage, "Timers").getByRole("alert"));
  doesNotMatch(await execute("replicator", ["log", "changes"], { REPLICATOR_ENDPOINTS: demo.endpoints }), /operator:timers/);
});

test("a chain's last replica is named when it is disconnected", async (t) => {
  const demo = await startDemo("--mode", "chain");
  t.after(() => demo.stop());
  const demoPage = await open(browser, demo.address);
  t.after(() => demoPage.close());
  for (const name of ["n3", "n2"]) {
    await button(demoPage, `Disconnect ${name}`).click();
    await shows(demoPage.locator(".events"), `The chain has dropped ${name}`);
  }
  await button(demoPage, "Disconnect n1").click();
  await shows(demoPage.locator(".advice"), "Cut off: n1");
  for (const name of ["w1", "w2"]) await shows(demoPage.locator(".node", { hasText: name }), "no majority");
  await checkLayout(demoPage, "chain");
});
