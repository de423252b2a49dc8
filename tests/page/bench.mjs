// Measures the page on a cluster with three members, and prints the figures as JSON. It takes five minutes of cluster time, and then an hour.

import { readFile } from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";
import { launch } from "./browser.mjs";
import { isWhole, leader, openLive, startServer, terminal } from "./cluster.mjs";

const CUTS = 10;
const HOUR_MS = 3_600_000;
/** After this cluster time, the timeline is full, and forgets as much as it learns. */
const WARM_MS = 300_000;
/** How long each load is measured, in real time. */
const SAMPLE_MS = 120_000;
const MAX_ELECTION_MS = 30_000;
const TICKS_PER_SECOND = 100;

const began = Date.now();
const browser = await launch();
const server = await startServer();
const { page, close, dilation } = await openLive(browser, server);
const { pid } = server.process;

/** The processor time of a process and its running children, in seconds. */
async function cpuSeconds(id) {
  const fields = (await readFile(`/proc/${id}/stat`, "utf8")).split(") ")[1].split(" ");
  const children = (await readFile(`/proc/${id}/task/${id}/children`, "utf8")).split(" ").filter(Boolean);
  const ofChildren = await Promise.all(children.map(cpuSeconds));
  return ofChildren.reduce((sum, seconds) => sum + seconds, (Number(fields[11]) + Number(fields[12])) / TICKS_PER_SECOND);
}

const residentMb = async () => Number((await readFile(`/proc/${pid}/status`, "utf8")).match(/RssAnon:\s*(\d+)/)[1]) / 1024;

/** How many packets this computer has sent into the bridges of the server's network. */
async function packetsToVms() {
  const bridges = (await readFile(`/proc/${pid}/net/dev`, "utf8")).split("\n").filter((line) => /^\s*kt/.test(line));
  return bridges.reduce((sum, line) => sum + Number(line.split(":")[1].trim().split(/\s+/)[9]), 0);
}

async function load() {
  const before = { cpu: await cpuSeconds(pid), packets: await packetsToVms() };
  await sleep(SAMPLE_MS);
  return { cpu_percent: (((await cpuSeconds(pid)) - before.cpu) * 100_000) / SAMPLE_MS, packets: (await packetsToVms()) - before.packets };
}

/** The start of the last call of etcdctl that has shown no leader after this term. It can have shown one no earlier. */
async function lastWithoutLeaderAfter(term) {
  let last = Date.now();
  for (const deadline = last + MAX_ELECTION_MS * dilation; Date.now() < deadline; ) {
    const asked = Date.now();
    if ((await leadingTerm()) > term) return { last, shown: Date.now() };
    last = asked;
  }
  throw new Error("etcdctl has shown no new leader");
}

async function leadingTerm() {
  // The IDs do not fit a number.
  const text = (await terminal("etcdctl", "endpoint", "status", "-w", "json")).replace(/:(\d{16,})/g, ':"$1"');
  const leaders = JSON.parse(text).map((member) => member.Status).filter((status) => status.leader === status.header.member_id);
  return Math.max(0, ...leaders.map((status) => status.raftTerm));
}

/** Isolates the leader. Returns by how much the page was later than etcdctl, in seconds of cluster time. */
async function cut() {
  const old = await leader(page);
  const term = await leadingTerm();
  const [onPage, { last, shown }, id] = await Promise.all([
    page.locator(`.card.leads:not([aria-label=${old}])`).waitFor().then(Date.now),
    lastWithoutLeaderAfter(term),
    terminal("fault", "inject", "cut", "shape=isolate", "--target", `node=${old}`),
  ]);
  await terminal("fault", "repair", id.trim());
  await isWhole(page);
  return { after_shown_s: (onPage - shown) / 1000 / dilation, at_most_s: (onPage - last) / 1000 / dilation };
}

function report(name, value) {
  console.error(new Date().toISOString(), name, JSON.stringify(value));
  return value;
}

try {
  const one = report("one page", await load());
  const others = await Promise.all([1, 2, 3, 4].map(() => openLive(browser, server)));
  const five = report("five pages", await load());
  for (const other of others) await other.close();
  const warmMemory = sleep(Math.max(began + WARM_MS * dilation - Date.now(), 0)).then(residentMb);
  const cuts = [];
  while (cuts.length < CUTS) cuts.push(report("cut", await cut()));
  const warm_mb = report("memory when warm", await warmMemory);
  await sleep(HOUR_MS);
  console.log(JSON.stringify({ dilation, one, five, cuts, warm_mb, after_an_hour_mb: await residentMb() }));
  await close();
} finally {
  server.process.kill();
  await browser.close();
}
