// Passes the server's news on to the parts of the page.

import { offerButton, opensMenu, showJobs } from "./commands.js";
import { area, element, find, mark, update } from "./dom.js";
import { showKeys, showTrace } from "./etcd.js";
import { showControl, showWorkers } from "./picture.js";
import { showDrills, showLabs } from "./practice.js";
import { listen } from "./server.js";
import { isInThePast, onReturnToNow, showDrawing, showEvents, showSwitches } from "./timeline.js";

/** The latest version of each part. @type {Partial<Parts>} */
const known = {};
const tabs = [...area("tabs").querySelectorAll("button")];

/** @param {Partial<Parts>} news */
function receive(news) {
  const opensLab = news.lab && !known.lab;
  Object.assign(known, news);
  const { status, catalogue, lab = null } = known;
  if (!status) return;
  showNotice(status.absence);
  if (news.status) showStatus(status);
  if (status.absence) return;
  if (!isInThePast()) showScene(news.status ? known : news);
  if (news.drawing) showDrawing(news.drawing);
  if (news.events || news.status) showEvents(known.events ?? []);
  if (news.jobs || news.status) showJobs(known.jobs ?? [], status);
  if (news.trace || news.status) showTrace(known.trace ?? [], status);
  if (catalogue && (news.catalogue || news.status || "lab" in news)) {
    showLabs(lab, catalogue, status);
    showDrills(catalogue);
  }
  if (opensLab) select(area("tab-labs"));
  // The drawing comes every second, which is often enough for the keys.
  if (news.drawing && !area("keys").hidden) void showKeys(status);
}

/** @param {Partial<Parts>} parts */
function showScene({ control, workers }) {
  if (control) showControl(control);
  if (workers) showWorkers(workers);
}

/** @param {Status} status */
function showStatus(status) {
  document.title = `${status.cluster} · ktcw-vm`;
  const speed = status.dilation > 1 && `Without KVM, the cluster's clocks run ${status.dilation} times slower than yours.`;
  update(area("cluster"), status.cluster, speed && element("small", { title: speed }, `${status.dilation}× slow motion`));
  const canRewind = !status.absence && !status.has_open_lab;
  update(
    area("tools"),
    status.cluster_offers.map((offer) => offerButton({ kind: "cluster" }, offer)),
    canRewind && element("button", opensMenu({ kind: "snapshots" }, "Restore a snapshot"), "Rewind…"),
  );
  showSwitches(status);
}

/**
 * Puts a notice in the place of everything that would be outdated.
 * @param {Absence | null} notice
 */
function showNotice(notice) {
  area("live").hidden = notice !== null;
  area("tools").hidden = notice !== null;
  if (notice === null) return update(area("notice"));
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  update(area("headline"));
  const { heading, detail, hint } = notice;
  update(area("notice"), mark("unknown"), element("h2", {}, heading), detail && element("p", {}, detail), hint && element("pre", {}, hint));
}

/** @param {import("./server.js").Break} why */
function showBreak(why) {
  delete known.status;
  const refused = { heading: "This page needs its token", detail: "Open the whole address that this command prints:" };
  const lost = { heading: "The server does not answer", detail: "This page carries on by itself when the server is back." };
  showNotice({ ...(why === "refused" ? refused : lost), hint: "ktcw-vm ui" });
}

/** @param {Element} chosen */
function select(chosen) {
  for (const tab of tabs) {
    tab.ariaSelected = String(tab === chosen);
    tab.tabIndex = tab === chosen ? 0 : -1;
    area(tab.getAttribute("aria-controls") ?? "").hidden = tab !== chosen;
  }
  if (known.status && !area("keys").hidden) void showKeys(known.status);
}

tabs.forEach((tab, index) => {
  tab.onclick = () => select(tab);
  tab.onkeydown = ({ key }) => {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[key];
    const next = step && tabs.at((index + step) % tabs.length);
    if (!next) return;
    select(next);
    next.focus();
  };
});
select(area("tab-events"));

find("skip", HTMLButtonElement).onclick = () => tabs.find((tab) => tab.ariaSelected === "true")?.focus();

find("theme", HTMLButtonElement).onclick = () => {
  const { style } = document.documentElement;
  const isDark = style.colorScheme ? style.colorScheme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  style.colorScheme = isDark ? "light" : "dark";
};

onReturnToNow(() => showScene(known));
void listen(receive, showBreak);
