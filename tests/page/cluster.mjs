// Reaches a real cluster: that of KTCW_CLUSTER, with the program KTCW_PROGRAM or else that of this checkout.

import { execFile, spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { headline, open, shows } from "./browser.mjs";

const program = process.env.KTCW_PROGRAM ?? `${import.meta.dirname}/../../bin/ktcw-vm`;
/** The longest wait, in cluster time. A lab needs most of it to install the shop. */
const PATIENCE_MS = 300_000;

/** Runs a command as in a terminal, and returns its output. */
export const terminal = async (...words) => (await promisify(execFile)(program, words)).stdout;

/** The server listens in this process's network, where the browser is. */
export async function startServer(port = "0") {
  const env = { ...process.env, KTCW_CALLER_NETNS: `/proc/${process.pid}/ns/net` };
  const server = spawn(program, ["ui", "--no-browser", "--port", port], { env, stdio: ["ignore", "pipe", "inherit"] });
  for await (const address of createInterface({ input: server.stdout })) return { process: server, address };
  throw new Error("the server has printed no address");
}

/** Opens the page, and waits until it shows a whole cluster. Also returns the cluster's time dilation. */
export async function openLive(browser, server, options) {
  const { page, close } = await open(browser, server.address, options);
  await page.locator(".card").first().waitFor();
  const dilation = Number((await page.locator("h1").textContent()).match(/(\d+)× slow/)?.[1] ?? 1);
  page.setDefaultTimeout(PATIENCE_MS * dilation);
  await isWhole(page);
  return { page, close, dilation };
}

/** Waits until all members have a leader, every component runs, and no controller has a fault. */
export async function isWhole(page) {
  await shows(headline(page), /quorum: (\d) of \1, held.*reads and writes work/);
  // An old leader may not have heard of its successor yet.
  const isCalm = () => !document.querySelector(".chip:not(.good), #control .fault") && document.querySelectorAll(".card.leads").length === 1;
  await page.waitForFunction(isCalm, null, { polling: 500 });
}

export const leader = (page) => page.locator(".card.leads").getAttribute("aria-label");
