// The open lab, the list of labs, and the drills with their reports.

import { offerButton, opensMenu } from "./commands.js";
import { area, element, mark, prose, update } from "./dom.js";

/**
 * @param {OpenLab | null} lab
 * @param {Catalogue} catalogue
 * @param {Status} status
 */
export function showLabs(lab, catalogue, status) {
  const buttons = element("div.buttons", {}, status.lab_offers.map((offer) => offerButton({ kind: "labs" }, offer)));
  update(area("labs"), lab ? openLab(lab, buttons) : [buttons, ...labList(catalogue)]);
}

/**
 * @param {OpenLab} lab
 * @param {Element} buttons
 */
function openLab({ heading, story, shop, step, tasks, hints, progress, debrief }, buttons) {
  return element(
    "div.lab",
    {},
    element("h2", {}, heading),
    shop && element("p.shop", {}, shop),
    story && element("p", {}, prose(story)),
    buttons,
    element("p.progress", {}, progress, debrief && [" · ", link(debrief, "Debrief")]),
    step && element("h3", {}, step),
    tasks.flatMap(({ why, commands }) => [element("p", {}, prose(why)), ...commands.map((command) => element("pre.command", {}, command.trim()))]),
    hints.map((hint, index) => element("p.hint", {}, element("b", {}, `Hint ${index + 1} `), prose(hint))),
  );
}

/**
 * @param {string} address
 * @param {string} text
 */
const link = (address, text) => element("a", { href: address, target: "_blank", rel: "noreferrer" }, text);

/** @param {Catalogue} catalogue */
function labList({ labs }) {
  return [...Map.groupBy(labs, (lab) => lab.section)].flatMap(([section, members]) => [
    element("h3", {}, `${section} · ${members.filter((lab) => lab.is_solved).length} of ${members.length} solved`),
    ...members.map(({ name, title, standing, is_solved }) =>
      element(
        "button.item",
        opensMenu({ kind: "lab", name }, `lab ${name}`, title),
        mark(is_solved ? "good" : "unknown"),
        element("span", {}, title, element("small", {}, standing)),
      ),
    ),
  ]);
}

/** @param {Catalogue} catalogue */
export function showDrills({ drills, reports }) {
  update(
    area("drills"),
    element("h3", { hidden: reports.length === 0 }, "reports"),
    element("div.reports", {}, reports.map(({ run, address }) => link(address, run))),
    element("h3", {}, "catalogue"),
    drills.map(({ name, title, story }) =>
      element("button.item", opensMenu({ kind: "drill", name }, `drill ${name}`, story), element("span", {}, name, element("small", {}, title))),
    ),
  );
}
