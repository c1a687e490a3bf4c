// Takes the screenshot of the console for the README, for `make screenshots`: somebody has just killed the primary of a
// `replicator demo`.

import { spawn } from "node:child_process";
import { createInterface } from "node:readline";

import { chromium } from "playwright-core";

const [program = "../../../../target/release/replicator", folder = "../../../../docs"] = process.argv.slice(2);

/** Starts a demo, and returns the address of its console. */
async function start() {
  const demo = spawn(program, ["demo"], { stdio: ["ignore", "pipe", "inherit"] });
  process.on("exit", () => demo.kill("SIGINT"));
  for await (const line of createInterface({ input: demo.stdout })) {
    const address = line.match(/^The console.*(http:\S+)/)?.[1];
    if (address) return address;
  }
  throw new Error("the demo has ended without an address");
}

const browser = await chromium.launch({
  executablePath: process.env.BROWSER ?? "/usr/bin/chromium",
  args: ["--disable-background-networking", "--disable-component-update"],
});
const page = await browser.newPage({ viewport: { width: 1080, height: 740 }, locale: "en-GB" });
await page.goto(await start());
await page.locator("[type=range]").fill("10");
await page.waitForTimeout(25_000);
await page.click(".kill");
await page.waitForSelector(".node.dead");
await page.waitForSelector(".node.primary");
await page.mouse.move(0, 0);
await page.waitForTimeout(2_500);
await page.screenshot({ path: `${folder}/console.png` });
await browser.close();
process.exit();
