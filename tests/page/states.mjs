// Each state of the page in Chromium, on simulated clusters. With KTCW_SCREENSHOTS=DIRECTORY, it also saves their pictures.

import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { after, test } from "node:test";
import { button, card, choose, ended, headline, launch, open, shows, simulated, tab } from "./browser.mjs";

const browser = await launch();
after(() => browser.close());

async function screenshot(page, name) {
  const directory = process.env.KTCW_SCREENSHOTS;
  for (const colorScheme of directory ? ["dark", "light"] : []) {
    await page.emulateMedia({ colorScheme });
    await page.screenshot({ path: `${directory}/${name}-${colorScheme}.png` });
  }
}

function on(state, title, body) {
  test(title, async () => {
    const { page, close } = await open(browser, simulated[state]);
    await page.locator(".card, #notice h2").first().waitFor();
    await screenshot(page, state);
    await body(page);
    await close();
  });
}

const fitsWithoutScrolling = (page) =>
  page.evaluate(() => [document.documentElement, document.getElementById("picture")].every((it) => it.scrollHeight <= it.clientHeight && it.scrollWidth <= it.clientWidth));

on("healthy", "a healthy cluster fits a projector, and the address loses its token", async (page) => {
  await shows(headline(page), "quorum: 3 of 3, held, 1 to spare; reads and writes work");
  await shows(card(page, "controller-1"), /leader\s*term 3\s*lag 0/);
  await shows(card(page, "controller-0"), "API address");
  await button(page, "kube-scheduler on controller-2: running, holds the lease").waitFor();
  assert.equal(await card(page, "worker-0").locator(".pod").count(), 3);
  assert.ok(await fitsWithoutScrolling(page));
  assert.equal(new URL(page.url()).hash, "");
  await page.reload();
  await card(page, "worker-0").waitFor();
});

on("healthy", "a node, a component, a pod and a link each offer a command, which runs as it is shown", async (page) => {
  await button(page, "controller-1").click();
  await page.locator("#menu").waitFor();
  await screenshot(page, "menu");
  await page.mouse.click(5, 700);
  for (const [thing, label, words] of [
    [button(page, "worker-0"), "Power off", "power-off --target node=worker-0 --for 10m"],
    [button(page, /^etcd on controller-1/), "Pause", "pause process=etcd --target node=controller-1 --for 10m"],
    [button(page, /^web-5d8b7c-0x1/), "Kill", "kill-pod --target pod=web-5d8b7c-0x1 -n default"],
    [button(page, /^link between controller-0 and controller-2/), "Cut", "cut shape=bridge --target link=controller-0,controller-2 --for 10m"],
    [button(page, /^link between worker-1 and the API/), "Cut", "partition from=api --target node=worker-1 --for 10m"],
  ]) {
    await choose(page, thing, label);
    const output = `fault inject ${words}`.replace(/\S+ ?/g, (word) => `[${word.trim()}]`);
    assert.deepEqual(await ended(page, `ktcw-vm fault inject ${words} -c ktcw`), { outcome: "done", output });
  }
});

on("healthy", "a rewind asks first, and a refusal shows its reason and its hint", async (page) => {
  const question = page.locator("#question");
  await choose(page, button(page, "Rewind…"), "Rewind to saved");
  await shows(question, "Discard all changes");
  await screenshot(page, "question");
  await page.keyboard.press("Enter");
  await choose(page, button(page, "Rewind…"), "Rewind to saved");
  assert.equal(await page.locator(".job", { hasText: "restore" }).count(), 0, "Enter must cancel");
  await button(question, "Rewind to saved").click();
  const { outcome, output } = await ended(page, "snapshot restore saved");
  assert.equal(outcome, "failed");
  assert.match(output, /a fault is active[^]*hint: ktcw-vm fault repair/);
  await screenshot(page, "refusal");
});

on("healthy", "a drill can be started and interrupted, and an earlier report opens", async (page) => {
  await tab(page, "Drills").click();
  await choose(page, button(page, /^leader-kill /), "Run");
  await shows(page.locator("#console"), "measuring the baseline");
  await screenshot(page, "drills");
  await button(page, "Ctrl-C").click();
  assert.equal((await ended(page, "drill run leader-kill")).outcome, "interrupted");
  const [report] = await Promise.all([page.context().waitForEvent("page"), page.getByRole("link", { name: /^power-cut/ }).click()]);
  await report.locator("#cluster .node").first().waitFor();
  assert.equal(await report.evaluate(() => origin), "null", "a report must not share the page's origin");
});

on("healthy", "the keyboard alone reaches a fault and the tabs", async (page) => {
  for (const key of ["Tab", "Enter"]) await page.keyboard.press(key);
  assert.ok(await tab(page, "Events").evaluate((it) => it === document.activeElement), "the first stop skips the picture");
  await page.locator("#skip").focus();
  const target = button(page, "controller-2");
  for (let presses = 0; presses < 40 && !(await target.evaluate((it) => it === document.activeElement)); presses++) await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  await page.locator("#menu").waitFor();
  for (const key of ["Enter", "ArrowDown", "ArrowDown"]) await page.keyboard.press(key);
  await page.keyboard.press("Enter");
  await ended(page, "freeze --target node=controller-2");
  assert.ok(await target.evaluate((it) => it === document.activeElement), "the focus must survive updates");
  await tab(page, "Events").press("ArrowRight");
  await page.locator("#keys .tree").first().waitFor();
  await tab(page, "Keys").press("ArrowRight");
  await shows(page.locator("#trace"), "Pod web-5d8b7c-0x1: bound to worker-0");
  await screenshot(page, "trace");
  await tab(page, "Trace").press("ArrowRight");
  await shows(page.locator("#labs"), /^[^·]*course · 0 of 6 solved/);
  await screenshot(page, "labs");
});

on("election", "an election is told, and the slider goes back to before it", async (page) => {
  await shows(page.locator("#events"), "controller-0 was elected in term 4, after 1.4 s");
  await shows(card(page, "controller-1"), /silent[^]*kill etcd on controller-1/);
  assert.ok(await fitsWithoutScrolling(page));
  await page.getByRole("slider").press("Home");
  await shows(card(page, "controller-1"), /leader\s*term 3/);
  await shows(page.locator("#moment"), "The cluster at 0:00.0");
  await shows(headline(page), "At 0:00.0 · quorum: 3 of 3");
  assert.ok(await page.locator("#control").evaluate((it) => it.inert), "the past has no switches");
  await screenshot(page, "past");
  await button(page, "Back to now").click();
  await shows(card(page, "controller-0"), /leader\s*term 4/);
});

on("isolated", "an isolated member stays in its old term", async (page) => {
  await shows(card(page, "controller-1"), /no leader\s*term 3\s*lag 12/);
  await shows(card(page, "controller-0"), /leader\s*term 4/);
  assert.deepEqual(await page.locator(".arcs .handle").allTextContents(), ["cut", "", "cut"]);
});

on("no-quorum", "without a quorum, pods are in doubt, writes fail, and a key is read from the survivor", async (page) => {
  await shows(headline(page), "lost");
  assert.equal(await page.locator(".pod .mark.good").count(), 0);
  await page.getByLabel("Test writes").check();
  await page.locator("#drawing rect.bad").waitFor();
  await tab(page, "Keys").click();
  for (const name of [/^namespaces/, "default"]) await button(page.locator("#keys"), name).click();
  await shows(page.locator("#sheet"), "[etcd][show][--member][controller-0][/registry/namespaces/default]");
  await button(page, "History").click();
  await shows(page.locator("#sheet"), "[--history]");
  await screenshot(page, "key");
  await page.keyboard.press("Escape");
  await screenshot(page, "keys");
  await button(page, "Repair all").click();
  await ended(page, "ktcw-vm fault repair -c ktcw");
});

on("bad-network", "links show in words what is wrong, and in which direction", async (page) => {
  assert.deepEqual((await page.locator(".handle").allTextContents()).filter(Boolean), ["slow", "cut ←", "cut ←", "cut"]);
  await button(page, "link between controller-0 and controller-2: whole towards controller-2, cut towards controller-0").waitFor();
  assert.equal(await card(page, "worker-1").locator("[data-stage=unready]").count(), 3);
});

on("stopped", "a stopped cluster can be started", async (page) => {
  await shows(headline(page), "all VMs are off");
  await button(page, "Start").click();
  await ended(page, "ktcw-vm start -c ktcw");
});

on("lesson", "a lesson shows its step", async (page) => {
  await shows(page.locator("#labs"), /lab lesson-scheduler[^]*Step 1 of/);
});

on("blind", "a blind incident has its alert and its hints, and no switches", async (page) => {
  await shows(page.locator("#labs"), /incident 4[^]*62 % of the shop's orders fail[^]*Hint 1/);
  await button(page, "worker-0").click();
  await shows(page.locator("#menu"), "The switches are off");
  assert.equal(await page.locator("#menu button, #tools button").count(), 0);
  await page.keyboard.press("Escape");
  assert.ok(await page.getByLabel("Test writes").isDisabled());
  await button(page, "Check").click();
  await ended(page, "lab check");
  for (const name of ["Keys", "Trace"]) {
    await tab(page, name).click();
    await shows(page.getByRole("tabpanel"), "only what monitoring would");
  }
});

on("hostile", "names from the cluster stay text", async (page) => {
  for (const name of ["Keys", "Trace"]) {
    await tab(page, name).click();
    await shows(page.getByRole("tabpanel"), "<img src=x");
  }
  await card(page, "worker-0").getByText("<img src=x").first().click();
  await shows(page.locator("#menu"), "<img src=x");
  assert.equal(await page.locator("img").count(), 0);
});

on("largest", "with 7 + 50 nodes and 1,000 pods, the broken worker comes first", async (page) => {
  await shows(page.locator(".tile").first(), /worker-7\s*off/);
  assert.deepEqual([await page.locator(".tile").count(), await page.locator(".dots .mark").count()], [50, 1000]);
  await button(page, /^worker-49/).click();
  assert.equal(await card(page, "worker-49").locator(".pod").count(), 20);
  await screenshot(page, "largest-chosen");
  const redraw = () => {
    const began = performance.now();
    document.querySelector(".tile").click();
    document.body.getBoundingClientRect();
    return Math.round(performance.now() - began);
  };
  console.log(`drawing all workers again takes ${await page.evaluate(redraw)} ms`);
});

on("absent", "without a cluster, the page says how to create one", async (page) => {
  await shows(page.getByRole("alert"), /no cluster ktcw[^]*ktcw-vm up/);
});

test("without its token, the page shows no cluster", async () => {
  const { page, close } = await open(browser, new URL(simulated.healthy).origin);
  await shows(page.getByRole("alert"), "needs its token");
  assert.equal(await page.locator(".card").count(), 0);
  await close();
});

test("through a tunnel that stalls, the picture goes away, and comes back by itself", async () => {
  const address = new URL(simulated.healthy);
  const serverPort = Number(address.port);
  const sockets = [];
  let isStalled = false;
  const tunnel = net.createServer((client) => {
    const server = net.connect(serverPort, "127.0.0.1");
    for (const [from, to] of [[client, server], [server, client]]) {
      from.on("data", (bytes) => isStalled || to.write(bytes)).on("error", () => {}).on("close", () => to.destroy());
      sockets.push(from);
    }
  });
  await once(tunnel.listen(0, "127.0.0.1"), "listening");
  address.port = tunnel.address().port;
  const { page, close } = await open(browser, address.href);
  await card(page, "worker-0").waitFor();
  isStalled = true;
  await shows(page.getByRole("alert"), "does not answer");
  assert.deepEqual([await card(page, "worker-0").isVisible(), await headline(page).textContent()], [false, ""]);
  await screenshot(page, "lost");
  isStalled = false;
  await shows(headline(page), "3 of 3");
  await close();
  sockets.forEach((socket) => socket.destroy());
  tunnel.close();
});
