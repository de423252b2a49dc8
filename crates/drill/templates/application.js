// Draws the timeline of a report, and the cluster at the slider's moment. Times are microseconds since the start of the run.
"use strict";
const byId = (id) => document.getElementById(id);
const { record, judgement } = JSON.parse(byId("report").textContent);
const [WIDTH, LEFT, RIGHT, ROW] = [1000, 240, 980, 22];
const x = (at) => LEFT + ((RIGHT - LEFT) * Math.min(at, record.ended)) / Math.max(record.ended, 1);
const seconds = (at) => `${(at / 1e6).toFixed(1)} s`;
const shorten = (text, length) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);
const probeLabel = (probe) => probe.name ?? probe.http ?? probe.tcp ?? probe.command ?? probe.condition;

function draw(parent, tag, attributes, text) {
  const element = parent.appendChild(document.createElementNS(parent.namespaceURI, tag));
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  if (text) element.textContent = text;
  return element;
}

// A lane is a name and its bars: [from, to, class, tooltip].
function writeLanes() {
  if (!record.drill.client) return [];
  const { existing, adds } = record.history;
  const first = Object.keys(existing).reduce((most, value) => Math.max(most, value), 0) + 1;
  const colours = { ok: "good", failed: "bad", unknown: "odd" };
  const bars = adds.map((add, i) => [add.sent, adds[i + 1]?.sent ?? record.ended, colours[add.outcome], add.outcome]);
  const lost = (judgement.data?.lost ?? []).map((value) => bars[value - first]).filter(Boolean);
  return [["writes", bars], [judgement.data ? "lost writes" : "lost writes (not checked)", lost.map(([from, to]) => [from, to, "bad", "lost"])]];
}

function podLanes() {
  const [lanes, previous] = [new Map(), new Map()];
  record.frames.forEach((frame, i) => {
    for (const pod of frame.pods) {
      const [bars, before] = [lanes.get(pod.name) ?? [], previous.get(pod.name) ?? pod];
      bars.push([frame.at, record.frames[i + 1]?.at ?? record.ended, pod.ready ? "good" : "bad", `${pod.status} on ${pod.node}`]);
      if (pod.restarts > before.restarts || pod.uid !== before.uid) bars.push([frame.at, frame.at, "ink", "restarted"]);
      lanes.set(pod.name, bars);
      previous.set(pod.name, pod);
    }
  });
  return [...lanes].map(([name, bars]) => [`pod ${name}`, bars]);
}

// Joins neighbours that look the same, so that long runs stay fast.
function joined(bars) {
  const all = [];
  for (const bar of bars) {
    const last = all.at(-1);
    if (last && last[1] === bar[0] && last[2] === bar[2] && last[3] === bar[3]) last[1] = bar[1];
    else all.push([...bar]);
  }
  return all;
}

function drawTimeline(svg) {
  const attemptBar = (attempt, i, all) => [attempt.sent, all[i + 1]?.sent ?? record.ended, attempt.error ? "bad" : "good", attempt.error ?? "passes"];
  const lanes = [
    ...record.steps.map((step) => [step.title, [[step.from, step.to ?? record.repaired, step.acts.length ? "ink" : "info", step.title]]]),
    ...record.probes.map((attempts, i) => [`probe ${probeLabel(record.drill.probe[i])}`, attempts.map(attemptBar)]),
    ...writeLanes(),
    ...podLanes(),
    ["Kubernetes events", record.events.map((event) => [event.at, event.at, "info", event.text])],
  ];
  const bottom = lanes.length * ROW;
  svg.setAttribute("viewBox", `0 0 ${WIDTH} ${bottom + ROW}`);
  const tick = 1e6 * ([1, 2, 5, 10, 30, 60, 300].find((step) => record.ended / step < 14e6) ?? 3600);
  for (let at = 0; at <= record.ended; at += tick) {
    draw(svg, "line", { class: "grid", x1: x(at), x2: x(at), y1: 0, y2: bottom });
    draw(svg, "text", { class: "tick", x: x(at), y: bottom + 15 }, `${at / 1e6} s`);
  }
  lanes.forEach(([name, bars], row) => {
    draw(draw(svg, "text", { class: "name", x: LEFT - 8, y: row * ROW + 15 }, shorten(name, 35)), "title", {}, name);
    for (const [from, to, colour, tooltip] of joined(bars)) {
      const bar = draw(svg, "rect", { class: colour, x: x(from), y: row * ROW + 4, width: Math.max(x(to) - x(from), 2), height: 14 });
      draw(bar, "title", {}, `${seconds(from)}: ${tooltip}`);
    }
  });
  draw(svg, "line", { id: "cursor", y1: 0, y2: bottom });
}

function drawCluster(svg, at) {
  const frame = record.frames.findLast((frame) => frame.at <= at) ?? record.frames[0] ?? { pods: [], not_ready_nodes: [] };
  const steps = record.steps.filter((step) => step.from <= at && at <= (step.to ?? record.repaired));
  const actsOn = (node) => steps.flatMap((step) => step.acts).filter((act) => (act.nodes ?? [act.node ?? act.pod.node]).includes(node));
  const isOff = (node) => actsOn(node).some((act) => act.act === "cut-power" || act.act === "suspend");
  const isWorker = (node) => node.startsWith("worker");
  const podsOn = (node, { pods }) => pods.filter((pod) => pod.node === node);
  // Controllers in the first row, workers in the second. Sizes do not change with the slider.
  const boxes = new Map();
  let top = 2;
  for (const row of [record.nodes.filter((node) => !isWorker(node)), record.nodes.filter(isWorker)]) {
    const pods = record.frames.reduce((most, frame) => Math.max(most, ...row.map((node) => podsOn(node, frame).length)), 0);
    const [space, height] = [WIDTH / row.length, 48 + 18 * pods];
    row.forEach((node, i) => boxes.set(node, { middle: space * (i + 0.5), top, height, width: Math.min(space - 24, 340) }));
    top += height + 44;
  }
  svg.replaceChildren();
  svg.setAttribute("viewBox", `0 0 ${WIDTH} ${top}`);
  record.nodes.forEach((one, i) => {
    for (const other of record.nodes.slice(i + 1).filter(isWorker)) {
      const [a, b, acts] = [boxes.get(one), boxes.get(other), [...actsOn(one), ...actsOn(other)]];
      const isBroken = isOff(one) || isOff(other) || acts.some((act) => act.from === (isWorker(one) ? "peers" : "api"));
      const y = a.top + a.height;
      const path = isWorker(one) ? `Q ${(a.middle + b.middle) / 2} ${y + 70} ${b.middle} ${y}` : `L ${b.middle} ${b.top}`;
      draw(svg, "path", { class: `link ${isBroken ? "broken" : acts.some((act) => act.act === "slow") ? "slow" : ""}`, d: `M ${a.middle} ${y} ${path}` });
    }
  });
  for (const [node, { middle, top, height, width }] of boxes) {
    const [left, problems] = [middle - width / 2, actsOn(node).map((act) => act.act.replaceAll("-", " "))];
    if (frame.not_ready_nodes.includes(node)) problems.push("NotReady");
    draw(svg, "rect", { class: `node ${problems.length ? "hit" : ""} ${isOff(node) ? "off" : ""}`, x: left, y: top, width, height, rx: 6 });
    draw(svg, "text", { class: "strong", x: left + 10, y: top + 19 }, node);
    draw(svg, "text", { class: "bad", x: left + 10, y: top + 36 }, [...new Set(problems)].join(", "));
    podsOn(node, frame).forEach((pod, i) => {
      const status = isOff(node) ? `the API still says ${pod.status}` : `${pod.status}, restarts: ${pod.restarts}`;
      draw(svg, "circle", { class: isOff(node) ? "odd" : pod.ready ? "good" : "bad", cx: left + 15, cy: top + 50 + 18 * i, r: 5 });
      draw(svg, "text", { x: left + 26, y: top + 54 + 18 * i }, shorten(`${pod.name}: ${status}`, width / 6.8));
    });
  }
  return frame;
}

function show() {
  const at = Number(byId("slider").value);
  for (const end of ["x1", "x2"]) byId("cursor").setAttribute(end, x(at));
  byId("moment").textContent = `The cluster at ${seconds(at)}`;
  const frame = drawCluster(byId("cluster"), at);
  const lines = [
    ...record.probes.map((all, i) => `probe ${probeLabel(record.drill.probe[i])}: ${all.findLast((attempt) => attempt.sent <= at)?.error ?? "passes"}`),
    ...frame.pods.filter((pod) => !pod.node).map((pod) => `pod ${pod.name} has no node`),
    ...record.events.filter((event) => event.at <= at).slice(-4).map((event) => `${seconds(event.at)}  ${event.text}`),
  ];
  byId("now").replaceChildren();
  for (const line of lines) draw(byId("now"), "li", {}, line);
}

drawTimeline(byId("timeline"));
const [firstStep] = record.steps;
Object.assign(byId("slider"), { max: record.ended, value: firstStep ? (firstStep.from + (firstStep.to ?? record.repaired)) / 2 : 0, oninput: show });
byId("timeline").onclick = (click) => {
  const { left, width } = byId("timeline").getBoundingClientRect();
  byId("slider").value = ((((click.clientX - left) / width) * WIDTH - LEFT) / (RIGHT - LEFT)) * record.ended;
  show();
};
show();
