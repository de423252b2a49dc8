// Usage: election.mjs DIRECTORY
// Kills the leader with a click and repairs it. Saves the frames, and prints them as arguments of img2webp, to be played in cluster time.

import { setTimeout as sleep } from "node:timers/promises";
import { button, choose, ended, launch } from "./browser.mjs";
import { leader, openLive, startServer } from "./cluster.mjs";

/** In cluster time. */
const FRAME_MS = 250;
const MAX_FRAMES = 200;

const [directory] = process.argv.slice(2);
const browser = await launch();
const server = await startServer();
const { page, close, dilation } = await openLive(browser, server);
let frames = 0;

/** Saves a frame that is shown for this long. */
async function frame(shownMs) {
  if (++frames > MAX_FRAMES) throw new Error("the election takes too long");
  const path = `${directory}/${frames}.png`;
  await page.screenshot({ path });
  console.log(`-d\n${shownMs}\n${path}`);
}

/** Records until a promise is settled. */
async function recordUntil(promise) {
  let isOver = false;
  const awaited = promise.finally(() => (isOver = true));
  while (!isOver) await Promise.all([frame(FRAME_MS), sleep(FRAME_MS * dilation)]);
  await awaited;
}

try {
  await page.getByLabel("Test writes").check();
  await sleep(2000 * dilation);
  await recordUntil(sleep(1500 * dilation));
  const old = await leader(page);
  const etcd = button(page, new RegExp(`^etcd on ${old}:`));
  await etcd.click();
  await button(page.locator("#menu"), /^Kill/).hover();
  await frame(1800);
  await button(page.locator("#menu"), /^Kill/).click();
  await recordUntil(page.locator(`.card.leads:not([aria-label=${old}])`).waitFor().then(() => sleep(3000 * dilation)));
  await frame(3000);
  await ended(page, "fault inject");
  await choose(page, etcd, "Repair");
  await ended(page, "fault repair");
  await close();
} finally {
  server.process.kill();
  await browser.close();
}
