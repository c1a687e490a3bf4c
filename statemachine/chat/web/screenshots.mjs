// Takes the screenshots for the README, for `make screenshots`. Five users chat on the nodes of a `replicator demo`.

import { mkdirSync } from "node:fs";

import { enter, launch, start } from "./demo.mjs";

const [program = "../../../target/release/replicator", folder = "../../../docs"] = process.argv.slice(2);
const DESKTOP = { viewport: { width: 1080, height: 700 } };
const PHONE = { viewport: { width: 390, height: 700 }, deviceScaleFactor: 2, isMobile: true, hasTouch: true, colorScheme: "dark" };
const GROUP = "Release 3";

/** Draws a photo of a harbour in the evening. */
const photo = (page) =>
  page.evaluate(() => {
    const canvas = Object.assign(document.createElement("canvas"), { width: 600, height: 260 });
    const context = canvas.getContext("2d");
    const sky = context.createLinearGradient(0, 0, 0, 200);
    for (const [place, colour] of [[0, "#31507c"], [0.6, "#d98b74"], [1, "#f4cf8e"]]) sky.addColorStop(place, colour);
    context.fillStyle = sky;
    context.fillRect(0, 0, 600, 260);
    context.fillStyle = "#1d2f47";
    context.fillRect(0, 200, 600, 60);
    for (let house = 0; house < 12; house += 1) context.fillRect(house * 52, 150 - ((house * 37) % 70), 44, 60 + ((house * 37) % 70));
    return canvas.toDataURL().split(",")[1];
  });

async function say(page, text) {
  await page.fill("[name=message]", text);
  await page.click(".composer .primary");
  await page.waitForSelector(".pending", { state: "detached" });
}

async function react(page, text, reaction) {
  await page.hover(`.message:has-text("${text}")`);
  await page.click(`.tools [aria-label="React with ${reaction}"]`);
}

async function open(page, name) {
  const back = page.locator("[aria-label^=Back]");
  if (await back.isVisible()) await back.click();
  await page.click(`.entry:has-text("${name}")`);
  await page.waitForSelector(".composer");
}

const address = await start(program);
const browser = await launch();
const names = ["ada", "bilal", "chiara", "dae", "emeka"];
const [ada, bilal, chiara, dae, emeka] = await Promise.all(names.map((name) => enter(browser, address, name, name === "dae" ? PHONE : DESKTOP)));

await ada.click("[aria-label='New conversation']");
for (const name of names.slice(1)) await ada.click(`.people label:has-text("${name}")`);
await ada.fill("dialog .field input", GROUP);
await ada.click("dialog .primary");
for (const page of [bilal, chiara, dae, emeka]) await open(page, GROUP);

await bilal.setInputFiles("[type=file]", { name: "harbour.png", mimeType: "image/png", buffer: Buffer.from(await photo(bilal), "base64") });
await say(bilal, "All nodes run the new version. The last one took **4 s**, and nobody here noticed.");
await say(chiara, "I pulled the plug of `n1` while it was the primary:\n```\nassert chat.acknowledged() == chat.stored()\n```");
for (const page of [bilal, ada]) await react(page, "I pulled the plug", "❤️");
await ada.hover(".message:has-text('I pulled the plug')");
await ada.click(".tools [aria-label^=Reply]");
await say(ada, "Not a single message was lost 😀");
await say(emeka, "@ada shall we release today? The results are at https://example.org/runs/4711");
for (const [from, to, text] of [[emeka, "ada", "Lunch at the canal?"], [bilal, "ada", "Can you look at the demo? It ends with an address."]]) {
  await from.goto(`${address}#/to/${to}`);
  await say(from, text);
}
await bilal.fill("[name=message]", "and");

mkdirSync(folder, { recursive: true });
for (const page of [ada, dae]) await page.mouse.move(0, 0);
await ada.waitForSelector(".badge");
await ada.waitForTimeout(500);
await ada.screenshot({ path: `${folder}/chat.png` });
await dae.screenshot({ path: `${folder}/chat-phone.png` });
await browser.close();
process.exit();
