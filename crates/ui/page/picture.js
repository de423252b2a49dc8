// Draws the cluster: the controllers in a row, and below them the workers with their pods.

import { opensMenu } from "./commands.js";
import { area, element, mark, prose, update } from "./dom.js";
import { apiStem, arcs, peerStem } from "./links.js";

/** With more workers, each is a tile, and only the chosen one has a card. */
const MAX_WORKER_CARDS = 4;
/** With more controllers, their cards are narrow. */
const MAX_WIDE_CONTROLLERS = 3;

/** The worker whose tile was clicked last. @type {string | null} */
let chosenWorker = null;

/** @param {Control} control */
export function showControl(control) {
  const { headline, cards, problems } = control;
  update(area("headline"), element(`span.${headline.tone}`, {}, mark(headline.tone), element("span", {}, prose(headline.text))));
  const columns = cards.map((card) => element("div.column", {}, nodeCard(card), element(`div.stem.${card.address ? "whole" : "absent"}`)));
  const address = cards.find((card) => card.address)?.address ?? "no holder";
  update(
    area("control"),
    problems.map((problem) => element("p.caveat", {}, mark("warning"), problem)),
    cards.length > 1 && arcs(control),
    element(`div.row.${cards.length > MAX_WIDE_CONTROLLERS ? "narrow" : ""}`, {}, columns),
    element("div.bus", {}, element("span", {}, `API · ${address}`)),
  );
}

/** @param {Workers} workers */
export function showWorkers(workers) {
  const { cards, homeless, caveat } = workers;
  const hasTiles = cards.length > MAX_WORKER_CARDS;
  const whole = hasTiles ? cards.filter((card) => card.name === chosenWorker) : cards;
  const troubledFirst = cards.toSorted((one, other) => Number(other.trouble !== null) - Number(one.trouble !== null));
  update(
    area("workers"),
    element("div.row", {}, whole.map(workerColumn)),
    element("div.bus", { hidden: whole.length === 0 }, element("span", {}, "pod network")),
    hasTiles && element("div.tiles", {}, troubledFirst.map((card) => tile(card, workers))),
    caveat && element("p.caveat", {}, mark("unknown"), caveat),
    homeless.length > 0 && element("div.homeless", {}, element("h3", {}, "Pods without a node"), podList(homeless, caveat !== null)),
  );
}

/** @param {Card} card */
function workerColumn(card) {
  const { name, kubelet } = card;
  return element("div.column", {}, kubelet && apiStem(name, kubelet.to_api), nodeCard(card), kubelet && peerStem(name, kubelet.to_peers));
}

/** @param {Card} card */
function nodeCard(card) {
  const { name, power, member, kubelet, faults } = card;
  const classes = [power && "off", member?.role === "leader" && "leads", faults.length > 0 && "hit"].filter(Boolean).join(".");
  const title = element("button.title", opensMenu({ kind: "node", node: name }, name), name);
  return element(
    `article.card.${classes}`,
    { "aria-label": name },
    element("div.top", {}, title, badges(card)),
    member && memberLine(member, power),
    element("div.chips", {}, card.components.map((component) => chip(name, component))),
    kubelet && podList(kubelet.pods, kubelet.is_in_doubt),
    [...(member?.alarms ?? []), ...faults].map((fault) => element("p.fault", {}, fault)),
  );
}

/** @param {Card} card */
function badges({ power, member, address, kubelet }) {
  return [
    address && element("span.badge.address", { title: `It holds the virtual address ${address}` }, "API address"),
    power && !member && element("span.badge.bad", {}, power),
    kubelet?.is_ready === false && element("span.badge.bad", {}, "NotReady"),
    kubelet?.is_ready && element("span.badge", {}, "Ready"),
  ];
}

/**
 * @param {Member} member
 * @param {string | null} power
 */
function memberLine({ role, term, lag }, power) {
  return element(
    "div.member",
    {},
    element("b.role", { "data-role": power ? "off" : role }, power ?? role),
    term !== null && element("span.term", {}, "term ", element("b", {}, String(term))),
    lag !== null && element("span.lag", { title: "How many entries of the log it lacks" }, `lag ${lag}`),
  );
}

/**
 * @param {string} node
 * @param {Component} component
 */
function chip(node, { unit, label, tone, state, holds_lease }) {
  const title = `${unit} on ${node}`;
  const description = `${title}: ${state}${holds_lease ? ", holds the lease" : ""}`;
  return element(
    `button.chip.${tone}`,
    { ...opensMenu({ kind: "component", node, unit }, title, state), title: description, "aria-label": description },
    holds_lease && tone === "good" ? element("i.lease") : mark(tone),
    element("span", {}, label),
  );
}

/**
 * @param {PodSummary} pod
 * @param {boolean} isInDoubt
 * @returns {Tone}
 */
function podTone({ stage }, isInDoubt) {
  if (stage === "unready") return "warning";
  return stage === "ready" && !isInDoubt ? "good" : "unknown";
}

/**
 * @param {PodSummary[]} pods
 * @param {boolean} isInDoubt
 */
function podList(pods, isInDoubt) {
  const rows = pods.map((pod) => {
    const { namespace, name, stage, state } = pod;
    const title = `pod ${namespace}/${name}`;
    const remark = stage === "ready" ? isInDoubt && "last stored as ready" : state;
    return element(
      "button.pod",
      { ...opensMenu({ kind: "pod", namespace, name }, title, state), title: `${title}: ${state}`, "data-stage": stage },
      mark(podTone(pod, isInDoubt)),
      element("span", {}, name),
      remark && element("small", {}, remark),
    );
  });
  return element("div.pods", {}, rows);
}

/**
 * @param {Card} card
 * @param {Workers} workers
 */
function tile(card, workers) {
  const { name, kubelet, trouble } = card;
  const choose = () => {
    chosenWorker = chosenWorker === name ? null : name;
    showWorkers(workers);
    area("workers").scrollIntoView({ block: "nearest" });
  };
  return element(
    `button.tile.${trouble ? "hit" : ""}`,
    { click: choose, "aria-pressed": String(name === chosenWorker) },
    element("span", {}, name, trouble && element("b", {}, trouble)),
    element("span.dots", {}, kubelet?.pods.map((pod) => mark(podTone(pod, kubelet.is_in_doubt)))),
  );
}
