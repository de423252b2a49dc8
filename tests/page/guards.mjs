// Who may read and change what. These tests send plain requests, because a browser would not forge their headers.

import assert from "node:assert/strict";
import http from "node:http";
import { test } from "node:test";
import { simulated } from "./browser.mjs";

const KILL = {
  subject: { kind: "component", node: "controller-0", unit: "etcd" },
  command: "ktcw-vm fault inject kill process=etcd --target node=controller-0 --for 10m -c ktcw",
  confirmed: null,
};
const REQUESTS = {
  news: undefined,
  menu: KILL.subject,
  run: KILL,
  interrupt: 1,
  "test-writes": false,
  moment: 0,
  keys: "",
  key: { key: "/registry/namespaces/default", history: false },
};

/** Returns the status of the answer, and its first line. */
function send(state, path, body, headers = {}) {
  const { origin, hash } = new URL(simulated[state]);
  const all = { Authorization: `Bearer ${hash.slice(1)}`, "Content-Type": "application/json", ...headers };
  return new Promise((resolve, reject) => {
    const request = http.request(origin, { path, method: body === undefined ? "GET" : "POST", headers: all }, async (response) => {
      let text = "";
      for await (const chunk of response) if ((text += chunk).includes("\n")) break;
      resolve({ status: response.statusCode, text });
    });
    request.on("error", reject).end(JSON.stringify(body));
  });
}

const news = async (state) => JSON.parse((await send(state, "/api/news")).text.split("\n")[0]);

test("a request without the token, from another origin or for another name reads and changes nothing", async () => {
  const strangers = [
    [401, { Authorization: "" }],
    [401, { Authorization: `Bearer ${new URL(simulated.healthy).hash.slice(1)}` }],
    [403, { Origin: "http://example.org" }],
    [403, { Origin: "http://127.0.0.1:1" }],
    [403, { Host: "example.org" }],
  ];
  for (const [route, body] of Object.entries(REQUESTS)) {
    for (const [expected, headers] of strangers) {
      const { status, text } = await send("isolated", `/api/${route}`, body, headers);
      assert.equal(status, expected, `${route} ${JSON.stringify(headers)}`);
      assert.doesNotMatch(text, /controller|registry/);
    }
  }
  assert.deepEqual((await news("isolated")).jobs, []);
  for (const [route, body] of Object.entries(REQUESTS)) assert.equal((await send("isolated", `/api/${route}`, body)).status, 200, route);
  assert.deepEqual((await news("isolated")).jobs.map((job) => job.command), [KILL.command]);
});

test("only a command that is on offer runs, and one that discards work only after its question", async () => {
  const rewind = { subject: { kind: "snapshots" }, command: "ktcw-vm snapshot restore saved -c ktcw", confirmed: null };
  const forged = [{ ...KILL, command: "ktcw-vm down --yes" }, { ...KILL, command: `${KILL.command}; id` }, rewind, { ...rewind, confirmed: "yes" }];
  for (const choice of forged) assert.equal((await send("stopped", "/api/run", choice)).status, 409, choice.command);
  assert.equal((await send("stopped", "/api/keys", "x".repeat(20_000))).status, 413);
  assert.deepEqual((await news("stopped")).jobs, []);
});

test("a key is one argument, and never an option", async () => {
  const { text } = await send("healthy", "/api/key", { key: "--member $(id) x", history: false });
  assert.equal(JSON.parse(text).text, "[etcd][show][--][--member $(id) x]\n");
});

test("a blind incident gives no way to its cause", async () => {
  for (const route of ["run", "test-writes", "keys", "key"]) assert.equal((await send("blind", `/api/${route}`, REQUESTS[route])).status, 409, route);
  // The catalogue names every lab alike.
  const { catalogue, ...rest } = await news("blind");
  assert.doesNotMatch(JSON.stringify(rest), /memory-limit|memory limit|NOSPACE|voter that/);
  assert.deepEqual(rest.control.cards[0].member.alarms, ["an alarm"]);
  assert.deepEqual(catalogue.labs, (await news("healthy")).catalogue.labs);
});

test("the address of a report opens only that report", async () => {
  const [{ address }] = (await news("healthy")).catalogue.reports;
  const status = async (path) => (await send("healthy", path, undefined, { Authorization: "" })).status;
  assert.equal(await status(address), 200);
  assert.equal(await status(address.replace(/[^/]*$/, "..%2Fplan.json")), 401);
  assert.equal(await status(address.replace(/reports\/[^/]*/, "reports/x")), 401);
});
