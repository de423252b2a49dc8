// The page on VMs. tests/e2e sets KTCW_PROGRAM and KTCW_CLUSTER, and selects the tests that fit its cluster.

import assert from "node:assert/strict";
import { once } from "node:events";
import { after, test } from "node:test";
import { button, card, choose, ended, headline, launch, shows, tab } from "./browser.mjs";
import { isWhole, leader, openLive, startServer, terminal } from "./cluster.mjs";

const browser = await launch();
after(() => browser.close());

/** Runs a test with a server and a page of its own. With KTCW_SCREENSHOTS=DIRECTORY, `step` saves a picture. */
function live(title, body) {
  test(title, async (context) => {
    const server = await startServer();
    context.after(() => server.process.kill());
    const { page, close } = await openLive(browser, server);
    const step = async (name) => {
      console.log(`${new Date().toISOString()} ${name}`);
      if (process.env.KTCW_SCREENSHOTS) await page.screenshot({ path: `${process.env.KTCW_SCREENSHOTS}/${name}.png` });
    };
    await body(page, step, server).catch((error) => step("failure").then(() => Promise.reject(error)));
    await close();
  });
}

async function succeeds(page, command) {
  const { outcome, output } = await ended(page, command);
  assert.equal(outcome, "done", output);
  return output;
}

async function repairAll(page) {
  await button(page, "Repair all").click();
  await succeeds(page, "fault repair -c");
  await isWhole(page);
}

const etcdOn = (page, node) => button(page, new RegExp(`^etcd on ${node}:`));
const termOf = async (page, node) => Number(await card(page, node).locator(".term b").textContent());

/** Waits until a member other than this one leads. */
async function successorOf(page, old) {
  await page.locator(`.card.leads:not([aria-label=${old}])`).waitFor();
  return page.locator(`.card.leads:not([aria-label=${old}])`).getAttribute("aria-label");
}

live("3+2: elections, a partition and a lost quorum", async (page, step) => {
  await page.getByLabel("Test writes").check();
  await page.locator("#drawing rect.good").first().waitFor();
  const first = await leader(page);
  await choose(page, etcdOn(page, first), "Kill");
  const second = await successorOf(page, first);
  await shows(page.locator("#events"), new RegExp(`${second} was elected in term \\d+, after \\d+\\.\\d s`));
  await page.locator("#drawing rect.bad").first().waitFor();
  await succeeds(page, `kill process=etcd --target node=${first}`);
  await step("elected");
  await choose(page, etcdOn(page, first), "Repair");
  await succeeds(page, "fault repair kill-");
  await isWhole(page);

  await choose(page, button(page, second), "Isolate");
  const third = await successorOf(page, second);
  await shows(card(page, second), "no leader");
  assert.ok((await termOf(page, third)) > (await termOf(page, second)));
  assert.equal(await page.locator(".handle.cut").count(), 2);
  await succeeds(page, "cut shape=isolate");
  await step("two-terms");

  await choose(page, etcdOn(page, third), "Kill");
  await shows(headline(page), "lost");
  await succeeds(page, `kill process=etcd --target node=${third}`);
  await page.locator(".card.leads").waitFor({ state: "detached" });
  assert.equal(await page.locator(".pod .mark.good").count(), 0);
  await step("no-quorum");
  await tab(page, "Keys").click();
  for (const name of [/^namespaces/, "kube-system"]) await button(page.locator("#keys"), name).click();
  await shows(page.locator("#sheet"), /may be stale[^]*kind: Namespace/);
  await step("key");
  await button(page, "Close").click();
  await repairAll(page);
  await step("repaired");
});

live("3+2: a worker loses power, and the cluster is rewound", async (page, step) => {
  await button(page, "Save").click();
  await succeeds(page, "snapshot save saved");
  await terminal("kubectl", "create", "namespace", "later");
  await tab(page, "Trace").click();
  await shows(page.locator("#trace"), "Namespace later: created");

  const worker = await page.locator("#workers .card:has([data-stage=ready])").first().getAttribute("aria-label");
  await choose(page, button(page, worker), "Power off");
  await shows(card(page, worker), "last stored as ready");
  await step("off");
  await card(page, worker).locator("[data-stage=unready]").first().waitFor();
  await step("unready");
  const rewind = async () => {
    await choose(page, button(page, "Rewind…"), "Rewind to saved");
    await button(page.locator("#question"), /^Rewind/).click();
    await page.locator(".job:last-child", { hasText: "snapshot restore" }).waitFor();
    return ended(page, "snapshot restore");
  };
  assert.match((await rewind()).output, /^error: [^]*hint: .*fault repair/);
  await step("refused");
  await button(page, "Repair all").click();
  await succeeds(page, "fault repair -c");
  assert.equal((await rewind()).outcome, "done");
  await isWhole(page);
  await card(page, worker).locator(".pod .mark.good").first().waitFor();
  await tab(page, "Keys").click();
  await button(page.locator("#keys"), /^namespaces/).click();
  await button(page.locator("#keys"), "kube-system").waitFor();
  assert.equal(await button(page.locator("#keys"), "later").count(), 0);
  await step("rewound");
});

live("3+2: links and a drill", async (page, step) => {
  const link = button(page, /^link between controller-0 and controller-2/);
  for (const [label, word] of [["Cut", "cut"], ["Slow down", "slow"]]) {
    await choose(page, link, label);
    await succeeds(page, new RegExp(`inject ${word} .*link=controller-0,controller-2`));
    assert.deepEqual(await page.locator(".arcs .handle").allTextContents(), ["", word, ""]);
    await choose(page, link, "Repair");
    await succeeds(page, `fault repair ${word}-`);
    await isWhole(page);
  }
  await tab(page, "Drills").click();
  const old = await leader(page);
  await choose(page, button(page, /^leader-kill /), "Run");
  await shows(card(page, old), `kill etcd on ${old}`);
  await successorOf(page, old);
  await step("drill");
  await card(page, old).locator(".fault").waitFor({ state: "detached" });
  assert.equal(await page.locator(".job:last-child").getAttribute("data-outcome"), "running", "the fault ends before the drill");
  assert.match(await succeeds(page, "drill run leader-kill"), /PASS/);
  const [report] = await Promise.all([page.context().waitForEvent("page"), page.getByRole("link", { name: /^leader-kill/ }).first().click()]);
  await shows(report.locator("#verdict"), "PASS");
  await step("passed");
});

live("3+2: a blind incident", async (page, step) => {
  await tab(page, "Labs").click();
  await button(page, "Blind incident").click();
  await succeeds(page, "lab start --random");
  await shows(page.locator("#labs"), /incident \d+/);
  await button(page, "Hint").click();
  await shows(page.locator("#labs"), "Hint 1");
  await succeeds(page, "lab hint");
  await button(page, "Check").click();
  assert.equal((await ended(page, "lab check")).outcome, "not-passed");
  await shows(page.locator("#labs"), "best score");
  await step("blind");
  const shown = await page.locator("body").textContent();

  await button(page, "Solution").click();
  await button(page.locator("#question"), "Solution").click();
  const [, name] = (await succeeds(page, "lab solution")).match(/^lab (\S+):/);
  assert.ok(!shown.toLowerCase().includes(name), `the page has named the lab ${name}`);
  const [debrief] = await Promise.all([page.context().waitForEvent("page"), page.getByRole("link", { name: "Debrief" }).click()]);
  await shows(debrief.locator("h1"), name);
  await step("revealed");
  await button(page, "End").click();
  await button(page.locator("#question"), "End").click();
  await succeeds(page, "lab reset");
  await isWhole(page);
});

live("1+1: the page follows a terminal", async (page, step) => {
  await terminal("stop");
  await shows(headline(page), "all VMs are off");
  await terminal("start");
  await isWhole(page);
  await page.locator(".pod .mark.good").first().waitFor();
  await step("started");
});

live("1+1: a killed server leaves no fault beyond its time limit", async (page, step, server) => {
  const worker = card(page, "worker-0");
  await choose(page, worker.locator(".pod").first(), "Pause");
  await page.locator(".job").waitFor();
  server.process.kill("SIGKILL");
  await once(server.process, "exit");
  await shows(page.getByRole("alert"), "does not answer");
  const again = await startServer(new URL(server.address).port);
  try {
    await shows(worker, "pause pod");
    await step("server-killed");
    const pausedProcesses = async () => (await terminal("ssh", "worker-0", "--", "cat /proc/[0-9]*/stat | grep -c ') T ' || true")).trim();
    for (let tries = 0; tries < 20 && (await pausedProcesses()) === "0"; tries++) await page.waitForTimeout(1000);
    assert.notEqual(await pausedProcesses(), "0", "the command must outlive the server");
    const [{ until }] = JSON.parse(await terminal("fault", "list", "--format=json"));
    await worker.locator(".fault").waitFor({ state: "detached", timeout: Date.parse(until) - Date.now() + 120_000 });
    assert.equal(await pausedProcesses(), "0");
    await step("expired");
  } finally {
    again.process.kill();
  }
});
