// Starts a `replicator demo`, and opens its page in Chromium, for screenshots.mjs and load.mjs.

import { spawn } from "node:child_process";
import { createInterface } from "node:readline";

import { chromium } from "playwright-core";

export const PASSWORD = "a password for pictures";

/** Starts the demo, and returns the address that it prints. */
export async function start(program) {
  const demo = spawn(program, ["demo"], { stdio: ["ignore", "pipe", "inherit"] });
  process.on("exit", () => demo.kill("SIGINT"));
  for await (const line of createInterface({ input: demo.stdout })) {
    const address = line.match(/http:\/\/[\w.:]+\//)?.[0];
    if (address) return address;
  }
  throw new Error("the demo has ended without an address");
}

export const launch = () =>
  chromium.launch({
    executablePath: process.env.BROWSER ?? "/usr/bin/chromium",
    args: ["--disable-background-networking", "--disable-component-update"],
  });

/** Creates an account in a browser of its own. The chat needs `registration=open`, as in the demo. */
export async function enter(browser, address, name, shape) {
  const context = await browser.newContext({ locale: "en-GB", ...shape });
  const page = await context.newPage();
  await page.goto(`${address}#/login`);
  await page.click("#register");
  await page.fill("[name=name]", name);
  for (const field of ["password", "repeated"]) await page.fill(`[name=${field}]`, PASSWORD);
  await page.click(".primary");
  await page.waitForSelector(".me");
  await page.click(".offer button:not(.primary)");
  return page;
}
