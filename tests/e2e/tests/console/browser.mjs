// Opens the console in Chromium, and comes between the page and its requests.

import { deepEqual, equal } from "node:assert/strict";
import { createRequire } from "node:module";

const { chromium } = createRequire(new URL("../../../tools/", import.meta.url))("playwright-core");

/** How long a page may take to show a result. */
const SHOWN_MAX_MS = 60_000;
const DESKTOP = { width: 1_200, height: 800 };
export const VIEWPORTS = [{ width: 320, height: 640 }, DESKTOP];

export const launch = () => chromium.launch({ executablePath: process.env.CHROMIUM, args: ["--disable-background-networking", "--disable-component-update"] });

export async function open(browser, address) {
  const page = await browser.newPage({ viewport: DESKTOP, locale: "en-GB" });
  page.setDefaultTimeout(SHOWN_MAX_MS);
  await page.goto(address);
  return page;
}

export const button = (scope, name) => scope.getByRole("button", { name, exact: true });
export const section = (page, name) => page.getByRole("region", { name, exact: true });
export const row = (page, sectionName, hasText) => section(page, sectionName).locator("li", { hasText });
export const shows = (scope, text) => scope.getByText(text).first().waitFor();
export const goTo = (page, tab) => page.getByRole("link", { name: tab, exact: true }).click();

export async function closeDialog(page) {
  await button(page.locator("dialog"), "Close").click();
  await page.locator("dialog").waitFor({ state: "detached" });
}

/** Whether a request changes the cluster or a demo's faults, or writes a download. */
const isAction = (request) => request.url().endsWith("api/faults") || /"id":|^\{"command":\["export"/.test(request.postData());

/** Passes the page's actions to `respond`. Returns the list of their `bodies`, which grows, and a function `end`. */
export async function intercept(page, respond) {
  const [pattern, bodies] = [/api\/(run|faults)$/, []];
  const handler = (route) => (isAction(route.request()) ? bodies.push(route.request().postData()) && respond(route) : route.fallback());
  await page.route(pattern, handler);
  return { bodies, end: () => page.unroute(pattern, handler) };
}

/**
 * Checks that nothing sticks out of a window of 320 px. If the variable SCREENSHOTS names a folder, also saves pictures of
 * both sizes and colour schemes there.
 */
export async function checkLayout(page, name) {
  for (const viewport of VIEWPORTS) {
    await page.setViewportSize(viewport);
    const overflow = await page.evaluate(async () => {
      await new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)));
      await Promise.allSettled(document.getAnimations().map(({ finished }) => finished));
      const boxes = [document.documentElement, ...document.querySelectorAll("nav, section, dialog, .loaded:not(.scrolled)")];
      return boxes.filter((box) => box.scrollWidth > box.clientWidth + 1).map((box) => box.ariaLabel ?? box.tagName);
    });
    for (const colorScheme of process.env.SCREENSHOTS ? ["dark", "light"] : []) {
      await page.emulateMedia({ colorScheme });
      const fullPage = (await page.locator("dialog").count()) === 0;
      await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}-${viewport.width}-${colorScheme}.png`, fullPage });
    }
    deepEqual(overflow, [], `${name} is too wide for ${viewport.width} px`);
  }
}

/**
 * Watches the page's sections and controls from now on. Returns a function that lists those that have moved since they
 * appeared. The controls of a list's rows are left out, because the rows follow the cluster.
 */
export async function watchMoves(page) {
  const moved = await page.evaluateHandle(() => {
    const [places, moved] = [new Map(), new Set()];
    const measure = () => {
      for (const element of document.querySelectorAll("main :is(section, button, input, select, textarea):not(li *)")) {
        if (!element.checkVisibility()) continue;
        const { x, y } = element.getBoundingClientRect();
        const place = [x + scrollX, y + scrollY].map(Math.round).join();
        if (!places.has(element)) places.set(element, place);
        if (place !== places.get(element)) moved.add(element.ariaLabel ?? element.textContent);
      }
    };
    measure();
    new MutationObserver(measure).observe(document.body, { subtree: true, childList: true, characterData: true, attributes: true });
    return moved;
  });
  return () => moved.evaluate((moved) => [...moved]);
}

export const hasNone = async (locator, message) => equal(await locator.count(), 0, message);
