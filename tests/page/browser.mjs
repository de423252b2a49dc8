// What all tests of the page share. They find things by their roles and names, as a screen reader does.

import assert from "node:assert/strict";
import { createRequire } from "node:module";

// Only `require` looks in NODE_PATH.
const { chromium } = createRequire(import.meta.url)("playwright-core");

export const PROJECTOR = { width: 1280, height: 720 };

/** The address of each simulated cluster, by the name of its state. */
export const simulated = JSON.parse(process.env.KTCW_PAGES ?? "{}");

/** The browser can resolve no name, so nothing leaves this computer. */
export const launch = () =>
  chromium.launch({ executablePath: process.env.KTCW_BROWSER, args: ["--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"] });

/** Opens a page. Its `close` fails if a script has thrown an error, broken the security policy, or asked another server. */
export async function open(browser, address, options = {}) {
  const page = await browser.newPage({ viewport: PROJECTOR, ...options });
  const problems = [];
  page.on("pageerror", (error) => problems.push(error.stack));
  page.on("dialog", (dialog) => problems.push(`a script has run: ${dialog.message()}`));
  page.on("console", (message) => /Content Security Policy/.test(message.text()) && problems.push(message.text()));
  page.on("request", (request) => new URL(request.url()).origin === new URL(address).origin || problems.push(request.url()));
  await page.goto(address);
  const close = async () => {
    await page.context().close();
    assert.deepEqual(problems, []);
  };
  return { page, close };
}

export const card = (page, node) => page.getByRole("article", { name: node, exact: true });
export const button = (within, name) => within.getByRole("button", { name, exact: typeof name === "string" });
export const tab = (page, name) => page.getByRole("tab", { name });
export const headline = (page) => page.getByRole("status");

/** Waits until an element has this text. */
export const shows = (locator, text) => locator.filter({ hasText: text }).first().waitFor();

/** Clicks a thing, and then the offer whose label begins like this. */
export async function choose(page, thing, label) {
  await thing.click();
  await button(page.locator("#menu"), new RegExp(`^${label}`)).first().click();
}

/** Waits until the latest command matches and has ended. Returns its outcome and its output. */
export async function ended(page, command) {
  const job = page.locator(".job:last-child:not([data-outcome=running])").filter({ hasText: command });
  await job.waitFor();
  return { outcome: await job.getAttribute("data-outcome"), output: await page.locator("#console .output").textContent() };
}
