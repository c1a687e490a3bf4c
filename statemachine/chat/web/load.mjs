// Measures the page in a group with 100,000 messages, while 1,000 new ones arrive each second:
// node load.mjs FOLDER [ADDRESS], with the folder of the programs, and the address of a node or else a new demo.
// The chat at ADDRESS needs the setting `registration=open`.

import { execFileSync, spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { enter, launch, PASSWORD, start } from "./demo.mjs";

const [folder = "../../../target/release", given] = process.argv.slice(2);
const STORED = Number(process.env.STORED ?? 100_000);
const PER_SECOND = Number(process.env.PER_SECOND ?? 1_000);
const SECONDS = 15;
const STEP_MS = 50;
const GROUP = "Load";

const address = given ?? (await start(`${folder}/replicator`));
const state = mkdtempSync(join(tmpdir(), "chat-load-"));
process.on("exit", () => rmSync(state, { recursive: true }));
const env = { ...process.env, CHAT_ENDPOINTS: new URL(address).host, CHAT_PASSWORD: PASSWORD, CHAT_STATE_DIR: state };
const chat = (...words) => execFileSync(`${folder}/chat`, words, { env, maxBuffer: 1 << 28 });
const wait = (ms) => new Promise((done) => setTimeout(done, ms));
const report = (what, value) => console.log(`${what.padEnd(58)}${value}`);
/** Returns a value that isn't exceeded by this share of the values. */
const quantile = (values, share) => values.sort((a, b) => a - b)[Math.floor(values.length * share)] ?? 0;

/** Sends lines to the group, all at once or at the given rate. */
async function write(count, textOf, perSecond = Infinity) {
  const sender = spawn(`${folder}/chat`, ["send", GROUP, "--stdin", "--window", "1024"], { env, stdio: ["pipe", "ignore", "inherit"] });
  const ended = new Promise((done) => sender.on("exit", done));
  for (let sent = 0, began = Date.now(); sent < count; ) {
    const due = Math.min(count, Math.ceil(((Date.now() - began) * perSecond) / 1_000) || count);
    let lines = "";
    while (sent < due) lines += `${textOf(sent++)}\n`;
    sender.stdin.write(lines);
    await wait(STEP_MS);
  }
  sender.stdin.end();
  await ended;
}

const browser = await launch();
const page = await enter(browser, address, "reader", { viewport: { width: 1080, height: 700 } });
chat("register", "writer");
chat("login", "writer");
chat("group", "new", GROUP, "reader");
const began = Date.now();
await write(STORED, (n) => (n === 17 ? "A needle" : `${n}. ${"A message as people write it, with some words. ".repeat(1 + (n % 4))}`));
report(`stored ${STORED} messages, per second`, Math.round((STORED * 1_000) / (Date.now() - began)));
await page.waitForFunction((count) => document.querySelector(".preview")?.textContent.includes(`${count - 1}.`), STORED, { timeout: 60_000 });

/** Measures how long the page needs until it shows a text. */
async function time(what, act, text) {
  const began = Date.now();
  await act();
  await page.waitForFunction((text) => document.querySelector("main")?.textContent.includes(text), text, { polling: 5, timeout: 60_000 });
  report(`${what}, ms`, Date.now() - began);
}
await time("opens the group at the first unread message", () => page.click(".entry"), "A needle");
await time("jumps to the newest message", () => page.click(".to-latest"), `${STORED - 1}.`);
await page.click("[aria-label='Search in this conversation']");
await time("finds a word in one of the first messages", () => page.fill("main [type=search]", "needle"), "1 found");
await page.click(".panel [aria-label^=Close]");

await page.evaluate(() => {
  const measured = { frames: [], keys: [] };
  window.measured = measured;
  const frame = (last) => requestAnimationFrame((now) => (measured.frames.push(now - last), frame(now)));
  frame(performance.now());
  new PerformanceObserver((list) => measured.keys.push(...list.getEntries().filter(({ name }) => name === "keydown").map(({ duration }) => duration))).observe({ type: "event", durationThreshold: 16 });
});
await page.click("[name=message]");
// The time that the page's main thread has worked, which other programs on this computer hardly change.
const devtools = await page.context().newCDPSession(page);
await devtools.send("Performance.enable", { timeDomain: "threadTicks" });
const worked = async () => (await devtools.send("Performance.getMetrics")).metrics.find(({ name }) => name === "TaskDuration").value * 1_000;
const [workedBefore, beganLive] = [await worked(), Date.now()];
const live = write(PER_SECOND * SECONDS, (n) => `${n}. Another message, while somebody types.`, PER_SECOND);
const typed = "While all of them write, I can type as I always do. ".repeat(2);
await page.keyboard.type(typed, { delay: 100 });
await live;
const arrivedPerSecond = (PER_SECOND * SECONDS * 1_000) / (Date.now() - beganLive);
const workedMs = (await worked()) - workedBefore;
const { frames, keys } = await page.evaluate(() => window.measured);
console.log(`while ${Math.round(arrivedPerSecond)} messages a second arrive:`);
report("  frames per second", Math.round((frames.length * 1_000) / frames.reduce((sum, ms) => sum + ms, 0)));
report("  work of the page for 1000 messages, ms", Math.round((workedMs * 1_000) / (PER_SECOND * SECONDS)));
report("  longest frames (99 %, all), ms", `${Math.round(quantile(frames, 0.99))}, ${Math.round(Math.max(...frames))}`);
report("  from a key to its letter (half, 99 %), ms", `${quantile([...keys, ...Array(Math.max(0, typed.length - keys.length)).fill(16)], 0.5)}, ${quantile(keys, 0.99)}`);
report("  memory of the page, MB", Math.round((await page.evaluate(() => performance.memory.usedJSHeapSize)) / 1e6));
if ((await page.inputValue("[name=message]")) !== typed) console.log("letters were lost");
await browser.close();
process.exit();
