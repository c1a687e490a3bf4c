// Opens the page in Chromium, and looks at it.

import { deepEqual, ok } from "node:assert/strict";
import { after, type TestContext } from "node:test";

import { chromium, type Locator, type Page } from "playwright-core";

import type { Account } from "./account";
import { Line } from "./line";

export const PHONE = { width: 320, height: 568 };
export const DESKTOP = { width: 1080, height: 700 };
export const LONG_NAME = "alexandra.zimmermann.hohenlohe";
export const LONG_GROUP = "Neighbourhood_association_of_the_northern_harbour";

const browser = await chromium.launch({
  executablePath: process.env.BROWSER ?? "/usr/bin/chromium",
  args: ["--disable-background-networking", "--disable-component-update"],
});
after(() => browser.close());

interface Options {
  route?: string;
  viewport?: typeof PHONE;
  staysLoggedIn?: boolean;
  /** Whether the test controls the page's clock. */
  hasClock?: boolean;
}

/** Opens the page in a browser profile of its own, behind a `Line`. With `account`, the profile has a stored login. */
export async function openPage(t: TestContext, account?: Account, { route = "/", viewport = PHONE, staysLoggedIn = true, hasClock = false }: Options = {}) {
  const line = await Line.open();
  const context = await browser.newContext({ viewport, locale: "en-GB", serviceWorkers: "block", reducedMotion: "reduce" });
  const errors: Error[] = [];
  context.on("weberror", (error) => errors.push(error.error()));
  context.on("dialog", (dialog) => void dialog.accept());
  t.after(async () => {
    await context.close();
    line.close();
    deepEqual(errors, []);
  });
  await context.route(({ href }) => !href.startsWith(line.url), (route) => route.abort()); // Or the page would fail over to the nodes' own addresses.
  if (hasClock) await context.clock.install();
  const page = await context.newPage();
  if (account) {
    await page.goto(`${line.url}icon.svg`);
    const stored = { logins: JSON.stringify([await account.addDevice()]), staysLoggedIn };
    await page.evaluate(({ logins, staysLoggedIn }) => (staysLoggedIn ? localStorage : sessionStorage).setItem("chat.logins", logins), stored);
  }
  await page.goto(`${line.url}#${route}`);
  await page.locator(!account ? ".login" : route === "/" ? ".sidebar" : ".conversation").waitFor();
  return { page, line };
}

export const button = (within: Page | Locator, name: string | RegExp) => within.getByRole("button", { name, exact: true });
export const input = (page: Page) => page.locator("[name=message]");
export const message = (page: Page, text: string) => page.locator(".message:not(.pending)", { has: page.locator(".text, .file, .picture", { hasText: text }) });
export const shows = (page: Page, text: string | RegExp) => page.getByText(text).filter({ visible: true }).first().waitFor();
export const visit = (page: Page, route: string) => page.evaluate((route) => void (location.hash = route), route);

export async function send(page: Page, text: string) {
  await input(page).fill(text);
  await input(page).press("Enter");
}

/** Returns a button of a message's toolbar. */
export async function tool(page: Page, text: string, name: RegExp) {
  // If the messages move under the pointer, another message gets the toolbar.
  await page.mouse.move(0, 0);
  await message(page, text).blur();
  await message(page, text).focus();
  return button(message(page, text).getByRole("toolbar"), name);
}

/** Opens a part of the settings. */
export async function setting(page: Page, title: string) {
  if (!(await page.getByRole("dialog").isVisible())) await button(page, "Settings").click();
  const part = page.locator("details", { has: page.getByText(title, { exact: true }) });
  if ((await part.getAttribute("open")) === null) await part.locator("summary").click();
  return part;
}

export async function fill(within: Page | Locator, fields: Record<string, string>) {
  for (const [name, text] of Object.entries(fields)) await within.locator(`input[name=${name}]`).fill(text);
}

/** Waits for an error, and checks that the user sees it without scrolling. */
export async function showsError(page: Page, text: string | RegExp) {
  const alert = page.locator(".error[role=alert]", { hasText: text }).filter({ visible: true }).first();
  const isInFront = await alert.evaluate((element) => {
    const { left, top, width, height } = element.getBoundingClientRect();
    return element.contains(document.elementFromPoint(left + width / 2, top + height / 2));
  });
  ok(isInFront, `the error ${text} is covered or out of view`);
}

/**
 * Checks that nothing is wider than the window, its dialog or its panel. If `SCREENSHOTS` names a folder, saves the screen
 * there, at both sizes and in both colour schemes.
 */
export async function checkScreen(page: Page, name: string) {
  const overflowing = await page.evaluate(() =>
    [...document.querySelectorAll("body, .sidebar, .list, .bar, .messages, .composer, .changes, .panel, .people, dialog, .login")]
      .filter((box) => box.scrollWidth > box.clientWidth || box.getBoundingClientRect().right > innerWidth)
      .map((box) => box.className || box.tagName),
  );
  if (process.env.SCREENSHOTS) {
    const before = page.viewportSize()!;
    for (const viewport of [PHONE, DESKTOP]) {
      for (const colorScheme of ["dark", "light"] as const) {
        await Promise.all([page.setViewportSize(viewport), page.emulateMedia({ colorScheme })]);
        await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}-${viewport.width}-${colorScheme}.png` });
      }
    }
    await page.setViewportSize(before);
  }
  deepEqual(overflowing, [], `too wide in ${name}`);
}
