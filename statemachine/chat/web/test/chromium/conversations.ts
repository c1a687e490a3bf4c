// Reading, writing and searching.

import { deepEqual, equal, ok } from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempDisposableSync, readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { test, type TestContext } from "node:test";

import { strFromU8, unzipSync } from "fflate";

import { Account, DOCUMENT, PASSWORD, PICTURE, uniqueName } from "./account";
import { NODE } from "./line";
import { button, checkScreen, DESKTOP, input, LONG_GROUP, LONG_NAME, message, openPage, send, shows, showsError, tool, visit } from "./page";

/** Opens ann's page in a group that bob has created. */
async function inGroup(t: TestContext, options: Parameters<typeof openPage>[2] & { hasPassword?: boolean } = {}) {
  const [ann, bob] = [await Account.create(LONG_NAME, options), await Account.create("bob.with.another.long.name")];
  const group = await bob.createGroup(LONG_GROUP, ann);
  const { page, line } = await openPage(t, ann, { route: `/c/${group}`, ...options });
  await shows(page, "created the group");
  const hasUnread = (count: number) => page.waitForFunction((title) => document.title === title, count ? `(${count}) Chat` : "Chat");
  await hasUnread(0);
  return { page, line, ann, bob, group, hasUnread };
}

test("messages that scroll by while nobody is there stay unread", async (t) => {
  const { page, ann, bob, group, hasUnread } = await inGroup(t, { hasClock: true });
  for (let sent = 1; sent <= 8; sent += 1) {
    await bob.post(group, `Number ${sent}\n2\n3\n4\n5`);
    await message(page, `Number ${sent}`).waitFor();
    await page.clock.fastForward(1_100);
  }
  await hasUnread(8);
  await page.mouse.move(100, 200);
  await page.mouse.move(102, 200);
  await page.clock.fastForward(3_000);
  await shows(page, "Go to the first of 8 unread");
  equal((await ann.query({ case: "listConversations", value: {} }, "conversations")).conversations[0].unread, 8);
  await checkScreen(page, "skipped");
  await button(page, "Mark as read").dblclick();
  await hasUnread(0);
});

test("a reload that focuses the text field leaves a message unread, until the mouse moves", async (t) => {
  // Playwright's clock hides the type of a navigation.
  const { page, bob, group, hasUnread } = await inGroup(t);
  await bob.post(group, "unseen");
  await hasUnread(1);
  await page.reload();
  await message(page, "unseen").waitFor();
  await input(page).evaluate((field) => (field.blur(), field.focus()));
  await page.waitForTimeout(500);
  equal(await page.title(), "(1) Chat");
  await page.mouse.move(100, 200);
  await page.mouse.move(102, 200);
  await hasUnread(0);
});

test("messages behind an enlarged picture stay unread", async (t) => {
  const { page, bob, group, hasUnread } = await inGroup(t, { hasClock: true });
  await bob.post(group, "", { file: PICTURE });
  await page.locator("button.picture").press("Enter");
  await hasUnread(0);
  for (const text of ["one", "two", "three"]) await bob.post(group, text);
  await hasUnread(3);
  await page.getByRole("dialog").getByRole("heading").click();
  await page.clock.fastForward(3_000);
  equal(await page.title(), "(3) Chat");
  await button(page, /^Close/).click();
  await hasUnread(0);
});

test("a dictated text stays in the input field when it marks a new message as read", async (t) => {
  const { page, bob, group, hasUnread } = await inGroup(t);
  await input(page).focus();
  await bob.post(group, "Are you there?");
  await message(page, "Are you there?").waitFor();
  await hasUnread(1);
  await page.keyboard.insertText("Yes"); // Like dictation, this sends no key events.
  await hasUnread(0);
  equal(await input(page).inputValue(), "Yes");
});

test("an edit, a deletion, texts and a file from an outage take effect when the page is opened again", async (t) => {
  const { page, line, ann, group } = await inGroup(t);
  for (const text of ["tpyo", "regret"]) await ann.post(group, text);
  await message(page, "regret").waitFor();
  line.cut();
  await (await tool(page, "tpyo", /^Edit/)).click();
  await send(page, "typo");
  await (await tool(page, "regret", /^Delete/)).click();
  for (const text of ["one", "two"]) await send(page, text);
  await page.setInputFiles("[type=file]", DOCUMENT);
  await send(page, "three");
  await shows(page, "Deleting your message: waiting for the connection");
  await shows(page, "Connecting again");
  await checkScreen(page, "outage");
  await page.close();
  line.mend();
  const next = await page.context().newPage();
  await next.goto(`${line.url}#/c/${group}`);
  for (const text of ["two", "three"]) await message(next, text).waitFor();
  await next.locator(".pending, .changes").first().waitFor({ state: "detached" });
  deepEqual((await ann.history(group)).map(({ text, file }) => file?.name ?? text).sort(), ["one", DOCUMENT.name, "two", "typo"]);
});

test("a message without a response is shown once, also after a reload", async (t) => {
  const { page, line, ann, group } = await inGroup(t);
  const holding = line.hold("post");
  await page.setInputFiles("[type=file]", DOCUMENT);
  await send(page, "The minutes");
  await (await holding).execute();
  await message(page, "The minutes").waitFor();
  equal(await page.locator(".pending").count(), 0);
  await page.reload();
  await page.waitForFunction(() => !Object.keys(localStorage).some((key) => key.includes(" outbox ")));
  await message(page, "The minutes").waitFor();
  deepEqual([await page.locator(".pending, .error").count(), (await ann.history(group)).length], [0, 1]);
});

test("a draft keeps its reply target, its file and its edit, across a switch and a reload", async (t) => {
  const { page, ann, bob, group } = await inGroup(t);
  const picture = await bob.post(group, "A picture", { file: PICTURE });
  await ann.post(group, "tpyo");
  await (await tool(page, "A picture", /^Reply/)).click();
  await page.setInputFiles("[type=file]", DOCUMENT);
  await input(page).fill("begun");
  await checkScreen(page, "draft");
  await (await tool(page, "tpyo", /^Edit/)).click();
  await input(page).fill("typo");
  await visit(page, `/to/${bob.name}`);
  await shows(page, "beginning of your conversation");
  await visit(page, `/c/${group}`);
  await shows(page, "Editing your message");
  await page.reload();
  equal(await input(page).inputValue(), "typo");
  await button(page, /^Save/).click();
  await shows(page, "Replying to");
  await button(page, /^Send/).click();
  await message(page, "begun").waitFor();
  const [, edited, sent] = await ann.history(group);
  deepEqual([edited.text, sent.replyTo?.messageId, sent.file?.bytes], ["typo", picture, BigInt(DOCUMENT.buffer.length)]);
});

test("people are found by a pattern, and a cut list says so and goes on", async (t) => {
  const family = uniqueName("meier");
  for (let count = 0; count < 52; count += 1) await Account.create(`${family}.`);
  const { page } = await openPage(t, await Account.create(LONG_NAME));
  const pattern = `m?i*${family.slice(-6)}.*`;
  await page.getByRole("searchbox").fill(pattern);
  await shows(page, "There may be more");
  equal(await page.locator(".entry").count(), 5);
  await checkScreen(page, "found");
  await button(page, "Show more").click();
  await page.locator(".entry").nth(19).waitFor();
  await button(page, "New conversation").click();
  const dialog = page.getByRole("dialog");
  await dialog.getByRole("searchbox").fill(pattern);
  await dialog.getByText("These are the first 50 names").scrollIntoViewIfNeeded();
  await checkScreen(page, "people");
  await button(dialog, "Show more").click();
  await dialog.getByText("These are the first").waitFor({ state: "detached" });
  equal(await dialog.getByRole("checkbox").count(), 52);
});

test("a search says that it has failed or is cut, tries again, and follows deletions", async (t) => {
  const { page, line, bob, group } = await inGroup(t, { viewport: DESKTOP });
  let last = 0n;
  for (let count = 1; count <= 102; count += 1) last = await bob.post(group, `needle ${count}`);
  await message(page, "needle 102").waitFor();
  line.cut();
  await button(page, "Search in this conversation").click();
  await page.getByLabel("Find messages").fill("needle");
  await page.locator(".filter input").fill(bob.name);
  for (const part of [".panel", ".sidebar"]) await page.locator(`${part} .error`, { hasText: "No server answers" }).waitFor();
  equal(await page.getByText(/No message has|Nothing else/).count(), 0);
  await checkScreen(page, "search-offline");
  line.mend();
  await page.locator(".sidebar .entry", { hasText: bob.name }).waitFor();
  await shows(page, "More than 100 found");
  await checkScreen(page, "search");
  await button(page.locator(".panel"), "Show more").click();
  await shows(page, /^102 found/);
  await bob.execute({ case: "unsend", value: { messageId: last } });
  await shows(page, /^101 found/);
});

test("the members panel follows what has happened during an outage", async (t) => {
  const { page, line, ann, bob, group } = await inGroup(t);
  await button(page, "Members and name").click();
  await shows(page, /^Admin$/);
  line.cut();
  await bob.execute({ case: "setAdmin", value: { conversation: group, account: ann.name, isAdmin: true } });
  await bob.execute({ case: "renameGroup", value: { conversation: group, name: "renamed" } });
  await bob.post(group, "Congratulations");
  line.mend();
  await button(page, `Remove ${bob.name}`).waitFor();
  equal(await page.getByLabel("Name of the group").inputValue(), "renamed");
  await checkScreen(page, "members");
});

test("a removed member is told, and keeps her draft and her queued message", async (t) => {
  const { page, line, ann, bob, group } = await inGroup(t);
  line.cut();
  await send(page, "queued");
  await input(page).fill("begun");
  await bob.execute({ case: "removeMember", value: { conversation: group, account: ann.name } });
  line.mend();
  await shows(page, "You are no longer a member of this group.");
  await page.locator(".unlisted .error").waitFor();
  await checkScreen(page, "removed");
  await button(page, /^Back/).click();
  await page.reload();
  await page.locator(".entry .name", { hasText: LONG_GROUP }).waitFor();
  await checkScreen(page, "removed-list");
  await page.locator(".entry", { hasText: LONG_GROUP }).click();
  await shows(page, "queued");
  equal(await page.getByLabel("Your unsent text").inputValue(), "begun");
});

test("a picture loads when the connection is back", async (t) => {
  const { page, line, bob, group } = await inGroup(t, { hasClock: true });
  const holding = line.hold("readFile");
  await bob.post(group, "", { file: PICTURE });
  await holding;
  line.cut();
  await page.clock.fastForward(30_000); // The query gives up.
  await showsError(page, "No server answers");
  await checkScreen(page, "picture");
  line.mend();
  await page.locator(".picture img").waitFor();
});

test("a name means the account that has it now, in any case", async (t) => {
  const [ann, bob] = [await Account.create("ann"), await Account.create("bob")];
  await ann.post(bob, "Goodbye");
  await ann.execute({ case: "deleteAccount", value: {} });
  await ann.register();
  const { page } = await openPage(t, bob);
  await page.locator(".entry .deleted").waitFor();
  await button(page, "New conversation").click();
  await page.getByLabel("Find people by name").fill(ann.name);
  await page.getByRole("checkbox", { name: ann.name }).check();
  await button(page, "Write a message").click();
  await send(page, "Welcome back");
  await message(page, "Welcome back").waitFor();
  await visit(page, "/to/nobody-at-all");
  await shows(page, "Nobody here is called nobody-at-all.");
  await visit(page, `/to/${ann.name.toUpperCase()}`);
  await message(page, "Welcome back").waitFor();
});

test("an export has what `chat export` writes", async (t) => {
  const { page, ann, bob, group } = await inGroup(t, { hasPassword: true });
  const question = await ann.post(group, `Where,\n\t@${bob.name}?`);
  const answer = await bob.post(group, "Hree", { replyTo: question, file: DOCUMENT });
  await bob.execute({ case: "edit", value: { messageId: answer, text: "Here" } });
  await ann.execute({ case: "react", value: { messageId: answer, reaction: "👍" } });
  await ann.execute({ case: "readUpTo", value: { conversation: group, messageId: answer } });
  await ann.post(group, "```sh\nls\n```\nPlan:\n- read https://example.org\n  - **today**");
  await message(page, "today").waitFor();
  await checkScreen(page, "messages");
  await button(page, "Members and name").click();
  const [download] = await Promise.all([page.waitForEvent("download"), button(page, /^Save a copy/).click()]);
  const archive = unzipSync(readFileSync(await download.path()));

  using folder = mkdtempDisposableSync(`${tmpdir()}/export-`);
  const env = { CHAT_ENDPOINTS: new URL(NODE).host, CHAT_STATE_DIR: `${folder.path}/state`, CHAT_PASSWORD: PASSWORD };
  for (const command of [["login", ann.name], ["export", LONG_GROUP, `${folder.path}/copy`]]) execFileSync(process.env.CHAT_PROGRAM!, command, { env });
  const written = (name: string) => readFileSync(`${folder.path}/copy/${name}`, "utf8");
  equal(strFromU8(archive["messages.txt"]), written("messages.txt"));
  // The page puts the message's id before a file's name.
  deepEqual(JSON.parse(strFromU8(archive["messages.json"]).replace(`"${answer} `, '"')), JSON.parse(written("messages.json")));
  ok(DOCUMENT.buffer.equals(archive[`files/${answer} ${DOCUMENT.name}`]));
});

test("limits, quoted files and dates are told truly", async (t) => {
  const { page, bob, group } = await inGroup(t, { hasClock: true });
  await bob.post(group, "Nice?", { replyTo: await bob.post(group, "", { file: PICTURE }) });
  await page.locator(".quote", { hasText: "A file" }).waitFor();
  await page.setInputFiles("[type=file]", { ...DOCUMENT, buffer: Buffer.alloc((4 << 20) + 1) });
  await showsError(page, "has 4,194,305 bytes, and the limit is 4,194,304.");
  await (await tool(page, "Nice?", /^React \(/)).click();
  await page.getByLabel("Any other reaction").fill("界".repeat(11));
  await page.keyboard.press("Enter");
  await showsError(page, /Not done: .*32 bytes/);
  await checkScreen(page, "limits");
  await page.clock.fastForward(86_400_000);
  await shows(page, "Yesterday");
});
