// Menus of commands, the question before one that discards work, and their output.

import { area, element, find, mark, update } from "./dom.js";
import { ask, messageOf } from "./server.js";

const menu = find("menu", HTMLDialogElement);
const question = find("question", HTMLDialogElement);
const sheet = find("sheet", HTMLDialogElement);

/** @type {Record<Job["outcome"], [Tone, string]>} */
const OUTCOMES = {
  running: ["unknown", "running"],
  done: ["good", "done"],
  "not-passed": ["warning", "not passed"],
  interrupted: ["warning", "interrupted"],
  failed: ["bad", "refused or failed"],
};
/** The distance between a menu and what it belongs to, in pixels. */
const GAP = 8;

/**
 * The attributes of an element that opens the menu of a subject.
 * @param {Subject} subject
 * @param {string} title
 * @param {string} [about]
 * @returns {import("./dom.js").Attributes}
 */
export function opensMenu(subject, title, about) {
  return { "aria-haspopup": "dialog", click: (event) => void openMenu(event, subject, title, about) };
}

/**
 * @param {MouseEvent} event
 * @param {Subject} subject
 * @param {string} title
 * @param {string} [about]
 */
async function openMenu({ currentTarget }, subject, title, about) {
  if (!(currentTarget instanceof Element)) return;
  const anchor = currentTarget.getBoundingClientRect();
  const { offers, note } = await ask("menu", subject).catch((error) => ({ offers: [], note: messageOf(error) }));
  const choices = offers.map((offer) => {
    const choose = () => {
      menu.close();
      void run(subject, offer);
    };
    return element(`button.${offer.is_repair ? "repair" : ""}`, { click: choose }, element("b", {}, offer.label), element("code", {}, offer.command));
  });
  // The title takes the focus, so that a second Enter breaks nothing.
  menu.replaceChildren();
  update(menu, element("h2", { id: "menu-title", tabindex: -1, autofocus: true }, title), about && element("p", {}, about), choices, note && element("p", {}, note));
  menu.showModal();
  const fitsBelow = anchor.bottom + GAP + menu.offsetHeight < innerHeight;
  const top = fitsBelow ? anchor.bottom + GAP : innerHeight - menu.offsetHeight - GAP;
  menu.style.top = `${Math.max(top, GAP)}px`;
  menu.style.left = `${Math.max(Math.min(anchor.left, innerWidth - menu.offsetWidth - GAP), GAP)}px`;
}

menu.onkeydown = (event) => {
  const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
  if (!step) return;
  event.preventDefault();
  const choices = [...menu.querySelectorAll("button")];
  const current = choices.findIndex((choice) => choice === document.activeElement);
  choices.at(current < 0 ? Math.min(step, 0) : (current + step) % choices.length)?.focus();
};

// Not every browser knows the attribute `closedby`.
for (const dialog of [menu, sheet]) {
  dialog.onclick = ({ target, x, y }) => {
    const { left, right, top, bottom } = dialog.getBoundingClientRect();
    if (target === dialog && (x < left || x > right || y < top || y > bottom)) dialog.close();
  };
}

/**
 * A button that runs a command without a menu.
 * @param {Subject} subject
 * @param {Offer} offer
 */
export function offerButton(subject, offer) {
  return element(`button.${offer.is_repair ? "primary" : ""}`, { title: offer.command, click: () => void run(subject, offer) }, offer.label);
}

/**
 * @param {Subject} subject
 * @param {Offer} offer
 */
async function run(subject, offer) {
  if (offer.question !== null && !(await isConfirmed(offer))) return;
  await ask("run", { subject, command: offer.command, confirmed: offer.question }).catch((error) => {
    showSheet("This was not run", offer.command, messageOf(error));
  });
}

/**
 * @param {Offer} offer
 * @returns {Promise<boolean>}
 */
function isConfirmed(offer) {
  const cancel = element("button", { autofocus: true, click: () => question.close() }, "Cancel");
  const confirm = element("button.primary", { click: () => question.close("yes") }, offer.label);
  question.replaceChildren(
    element("h2", { id: "question-text" }, offer.question),
    element("pre.command", {}, offer.command),
    element("div.buttons", {}, cancel, confirm),
  );
  question.returnValue = "";
  question.showModal();
  return new Promise((answer) => {
    question.onclose = () => answer(question.returnValue === "yes");
  });
}

/**
 * Shows the output of a command in a large dialog.
 * @param {string} title
 * @param {string} command
 * @param {string} text
 * @param {Element[]} [buttons]
 */
export function showSheet(title, command, text, buttons = []) {
  const close = element("button", { click: () => sheet.close() }, "Close");
  update(
    sheet,
    element("div.bar", {}, element("h2", { id: "sheet-title" }, title), buttons, close),
    element("pre.command", { hidden: !command }, command),
    element("pre.output", { tabindex: 0 }, text),
  );
  if (!sheet.open) sheet.showModal();
}

export const isSheetOpen = () => sheet.open;

/**
 * Shows the latest command with its output, and above it the others.
 * @param {Job[]} jobs
 * @param {Status} status
 */
export function showJobs(jobs, { has_open_lab }) {
  const latest = jobs.at(-1);
  const invitation = has_open_lab ? "Repair the cluster in a terminal." : "Click a node, a component, a pod or a link to break it.";
  if (!latest) return update(area("console"), element("p.empty", {}, `${invitation} The commands of this page appear here.`));
  update(
    area("console"),
    element("div.jobs", {}, jobs.map(jobLine)),
    element(`pre.output.${latest.outcome}`, { tabindex: 0, hidden: latest.lines.length === 0 }, latest.lines.join("\n").trim()),
  );
  for (const scrolled of area("console").children) scrolled.scrollTop = scrolled.scrollHeight;
}

/** @param {Job} job */
function jobLine({ id, command, lines, outcome }) {
  const [tone, word] = OUTCOMES[outcome];
  const showWhole = () => showSheet(`Output (${word})`, command, lines.join("\n"));
  // A line must not break after the hyphens of an option.
  const words = command.split(/( )/).map((word) => (word === " " ? word : element("span", {}, word)));
  const interrupt = () => void ask("interrupt", id);
  return element(
    "div.job",
    { "data-outcome": outcome },
    outcome === "running" ? element("i.spinner") : mark(tone),
    element("button.quiet", { title: `${word}; click for the whole output`, click: showWhole }, element("code", {}, words)),
    outcome === "running" && element("button.small", { title: "Interrupt it, as Ctrl-C would", click: interrupt }, "Ctrl-C"),
  );
}
