// The timeline with its slider, and the list of events.

import { area, clock, element, find, prose, update } from "./dom.js";
import { showControl, showWorkers } from "./picture.js";
import { ask } from "./server.js";

const slider = find("slider", HTMLInputElement);
const testWrites = find("test-writes", HTMLInputElement);
/** The slider moves in tenths of a second. */
const STEP = 1e5;

/** The moment in the past that the picture shows. @type {At | null} */
let past = null;
/** What the timeline shows. It stands still while the picture shows the past. @type {Drawing | null} */
let shown = null;
/** @type {Drawing | null} */
let latest = null;
let showPresent = () => {};

export const isInThePast = () => past !== null;

/** @param {() => void} show */
export function onReturnToNow(show) {
  showPresent = show;
}

/** @param {Status} status */
export function showSwitches({ sends_test_writes, is_blind, busy_with }) {
  testWrites.checked = sends_test_writes;
  testWrites.disabled = is_blind;
  update(area("busy"), busy_with && [element("i.spinner"), element("code", {}, busy_with), " is running"]);
}

/** @param {Drawing} drawing */
export function showDrawing(drawing) {
  // A restarted server has begun a new timeline.
  const isNewTimeline = latest !== null && drawing.now < latest.now;
  latest = drawing;
  if (past !== null) return isNewTimeline ? returnToNow() : undefined;
  shown = drawing;
  // The server has escaped all text in it, and the page's security policy would run no script of it.
  update(area("drawing"), new DOMParser().parseFromString(drawing.svg, "image/svg+xml").documentElement);
  Object.assign(slider, { min: Math.ceil(drawing.from / STEP), max: Math.ceil(drawing.to / STEP) });
  showCursor(drawing.now);
}

/** @param {At} at */
function showCursor(at) {
  if (!shown) return;
  const share = (at - shown.from) / (shown.to - shown.from);
  area("lanes").style.setProperty("--share", String(Math.max(share, 0)));
  slider.value = String(Math.ceil(at / STEP));
  slider.ariaValueText = clock(at);
  update(area("moment"), past === null ? "Live" : `The cluster at ${clock(at)}`);
  area("now").hidden = past === null;
  document.body.classList.toggle("past", past !== null);
  // A switch would act on the present.
  for (const id of ["control", "workers", "tools"]) area(id).inert = past !== null;
}

/** @param {At} at */
async function goTo(at) {
  past = at;
  showCursor(at);
  const scene = await ask("moment", at).catch(() => null);
  if (past !== at) return;
  if (scene) {
    const { headline } = scene.control;
    showControl({ ...scene.control, headline: { ...headline, text: `At ${clock(at)} · ${headline.text}` } });
    showWorkers(scene.workers);
  } else {
    update(area("headline"));
    update(area("workers"));
    update(area("control"), element("p.empty", {}, "The server has no picture of this moment."));
  }
}

function returnToNow() {
  past = null;
  showPresent();
  if (latest) showDrawing(latest);
}

/** @param {At} at */
function slideTo(at) {
  if (shown && at < shown.now) void goTo(Math.round(Math.max(at, shown.from)));
  else returnToNow();
}

/** @param {Parts["events"]} events */
export function showEvents(events) {
  const rows = events.toReversed().map(({ at, text, is_major }) =>
    element("button.event", { click: () => void goTo(at) }, element("time", {}, clock(at)), element(is_major ? "b" : "span", {}, prose(text))),
  );
  update(area("events"), rows.length > 0 ? rows : element("p.empty", {}, "Nothing has happened since the server began to watch."));
}

slider.oninput = () => slideTo(slider.valueAsNumber * STEP);
area("now").onclick = returnToNow;
area("lanes").onclick = ({ x }) => {
  const { left, width } = slider.getBoundingClientRect();
  if (shown) slideTo(shown.from + ((x - left) / width) * (shown.to - shown.from));
};
testWrites.onchange = () => {
  ask("test-writes", testWrites.checked).catch(() => (testWrites.checked = false));
};
