// Draws the cluster at the slider's moment. Times are microseconds since the start of the run.
"use strict";
const byId = (id) => document.getElementById(id);
const scene = JSON.parse(byId("scene").textContent);
const [WIDTH, LEFT, RIGHT] = [1000, 240, 980]; // as in report/svg.rs
const x = (at) => LEFT + ((RIGHT - LEFT) * (at - scene.start)) / Math.max(scene.end - scene.start, 1);
const seconds = (at) => `${((at - scene.start) / 1e6).toFixed(1)} s`;
const shorten = (text, length) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);

function draw(parent, tag, attributes, text) {
  const element = parent.appendChild(document.createElementNS(parent.namespaceURI, tag));
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  if (text) element.textContent = text;
  return element;
}

function drawCluster(svg, at) {
  const frame = scene.frames.findLast((frame) => frame.at <= at) ?? scene.frames[0] ?? { pods: [], not_ready_nodes: [] };
  const steps = scene.steps.filter((step) => step.from <= at && at <= step.to);
  const actsOn = (node) => steps.flatMap((step) => step.acts).filter((act) => (act.nodes ?? [act.node ?? act.pod?.node]).includes(node));
  const isOff = (node) => actsOn(node).some((act) => act.act === "cut-power" || act.act === "suspend");
  const isWorker = (node) => node.startsWith("worker");
  const podsOn = (node, { pods }) => pods.filter((pod) => pod.node === node);
  // Controllers in the first row, workers in the second. Sizes do not change with the slider.
  const boxes = new Map();
  let top = 2;
  for (const row of [scene.nodes.filter((node) => !isWorker(node)), scene.nodes.filter(isWorker)]) {
    const pods = scene.frames.reduce((most, frame) => Math.max(most, ...row.map((node) => podsOn(node, frame).length)), 0);
    const [space, height] = [WIDTH / row.length, 48 + 18 * pods];
    row.forEach((node, i) => boxes.set(node, { middle: space * (i + 0.5), top, height, width: Math.min(space - 24, 340) }));
    top += height + 44;
  }
  svg.replaceChildren();
  svg.setAttribute("viewBox", `0 0 ${WIDTH} ${top}`);
  scene.nodes.forEach((one, i) => {
    for (const other of scene.nodes.slice(i + 1).filter(isWorker)) {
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
    ...scene.probes.map(({ name, states }) => `${name}: ${states.findLast(([from]) => from <= at)?.[1] ?? "not tried yet"}`),
    ...frame.pods.filter((pod) => !pod.node).map((pod) => `pod ${pod.name} has no node`),
    ...scene.events.filter((event) => event.at <= at).slice(-4).map((event) => `${seconds(event.at)}  ${event.text}`),
  ];
  byId("now").replaceChildren();
  for (const line of lines) draw(byId("now"), "li", {}, line);
  const logged = scene.logs.filter(([time]) => time <= at).slice(-20);
  byId("log").textContent = logged.map(([time, source, text]) => `${seconds(time)}  ${source}: ${text}`).join("\n");
  byId("log").hidden = logged.length === 0;
}

const [firstStep] = scene.steps;
Object.assign(byId("slider"), { min: scene.start, max: scene.end, value: firstStep ? (firstStep.from + firstStep.to) / 2 : 0, oninput: show });
byId("timeline").onclick = (click) => {
  const { left, width } = byId("timeline").getBoundingClientRect();
  byId("slider").value = scene.start + ((((click.clientX - left) / width) * WIDTH - LEFT) / (RIGHT - LEFT)) * (scene.end - scene.start);
  show();
};
show();
