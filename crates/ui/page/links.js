// Draws links: arcs between etcd's members, and stems between a worker and its two networks.

import { opensMenu } from "./commands.js";
import { element } from "./dom.js";

/** The flows from the best to the worst. @type {Flow[]} */
const FLOWS = ["whole", "unknown", "slow", "cut", "down"];
/** The height of an arc between neighbours, and what each member in between adds, in pixels. */
const LOWEST_ARC = 22;
const ARC_STEP = 22;
const CROWDED_ARC_STEP = 9;

/** @param {Link} link */
const worstFlow = ({ out, back }) => (FLOWS.indexOf(out) > FLOWS.indexOf(back) ? out : back);

/** @param {Flow} flow */
const isFault = (flow) => flow === "slow" || flow === "cut";

/**
 * Says what is wrong with a link, with an arrow if its directions differ.
 * @param {Link} link
 * @param {string} outArrow
 * @param {string} backArrow
 */
function label({ out, back }, outArrow, backArrow) {
  if (out === back) return isFault(out) ? out : "";
  return [isFault(out) && `${out} ${outArrow}`, isFault(back) && `${back} ${backArrow}`].filter(Boolean).join(" · ");
}

/**
 * The button in the middle of a link.
 * @param {Link} link
 * @param {Subject} subject
 * @param {[string, string]} ends
 * @param {[string, string]} arrows
 * @param {string} [style]
 */
function handle(link, subject, [one, other], [outArrow, backArrow], style) {
  const title = `link between ${one} and ${other}`;
  const state = link.out === link.back ? link.out : `${link.out} towards ${other}, ${link.back} towards ${one}`;
  const attributes = { ...opensMenu(subject, title), "aria-label": `${title}: ${state}`, title: `${title}: ${state}`, style: style ?? null };
  return element(`button.handle.${worstFlow(link)}`, attributes, label(link, outArrow, backArrow));
}

/** @param {Control} control */
export function arcs({ cards, links }) {
  const names = cards.map((card) => card.name);
  const step = cards.length > 3 ? CROWDED_ARC_STEP : ARC_STEP;
  const height = LOWEST_ARC + step * (cards.length - 2);
  const drawn = links.map((link) => {
    const [first = 0, second = 0] = link.ends.map((end) => names.indexOf(end));
    // Positions are in per cent of the width. A short arc begins beside the middle of its card, so that the ends stay apart.
    const inset = 0.25 / (second - first) ** 2;
    const left = ((first + 0.5 + inset) * 100) / cards.length;
    const right = ((second + 0.5 - inset) * 100) / cards.length;
    const rise = LOWEST_ARC + step * (second - first - 1);
    const subject = /** @type {Subject} */ ({ kind: "member-link", ends: link.ends });
    const shape = `M ${left} ${height} A ${(right - left) / 2} ${rise} 0 0 1 ${right} ${height}`;
    return {
      line: element(`path.${worstFlow(link)}`, { d: shape }),
      handle: handle(link, subject, link.ends, ["→", "←"], `left: ${(left + right) / 2}%; top: ${height - rise}px`),
    };
  });
  const svg = element("svg", { viewBox: `0 0 100 ${height}`, preserveAspectRatio: "none", "aria-hidden": "true" }, drawn.map(({ line }) => line));
  return element("div.arcs", { style: `height: ${height}px` }, svg, drawn.map(({ handle }) => handle));
}

/**
 * @param {string} node
 * @param {Link} link
 */
export const apiStem = (node, link) =>
  element(`div.stem.${worstFlow(link)}`, {}, handle(link, { kind: "api-link", node }, [node, "the API"], ["↑", "↓"]));

/**
 * @param {string} node
 * @param {Link} link
 */
export const peerStem = (node, link) =>
  element(`div.stem.${worstFlow(link)}`, {}, handle(link, { kind: "peer-link", node }, [node, "the other workers"], ["↓", "↑"]));
