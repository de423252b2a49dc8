// etcd's keys as a tree, and the trace of its writes.

import { isSheetOpen, showSheet } from "./commands.js";
import { area, clock, element, mark, update } from "./dom.js";
import { ask, messageOf } from "./server.js";

const BLIND = "During a blind incident, the page shows only what monitoring would. In a terminal, all tools work.";

/** The directories that are unfolded. */
const unfolded = new Set(["/registry/"]);
/** Count the requests, so that a late answer never replaces a newer one. */
let treeRequests = 0;
let keyRequests = 0;

/** @param {Status} status */
export async function showKeys(status) {
  const request = ++treeRequests;
  if (status.is_blind) return update(area("keys"), element("p.empty", {}, BLIND));
  const content = await tree("", status).catch((error) => element("p.empty", {}, messageOf(error)));
  if (request === treeRequests) update(area("keys"), content);
}

/**
 * @param {string} prefix
 * @param {Status} status
 * @returns {Promise<Element>}
 */
async function tree(prefix, status) {
  const { directory, is_current } = await ask("keys", prefix);
  const branches = directory.entries.map(async ({ path, keys }) => {
    const name = path.slice(prefix.length);
    if (keys === null) return element("li", {}, element("button.key", { click: () => void showKey(path, false) }, name));
    const toggle = () => {
      if (!unfolded.delete(path)) unfolded.add(path);
      void showKeys(status);
    };
    const isOpen = unfolded.has(path);
    const button = element("button.directory", { click: toggle, "aria-expanded": String(isOpen) }, name, element("small", {}, String(keys)));
    return element("li", {}, button, isOpen && (await tree(path, status)));
  });
  const isStale = prefix === "" && !is_current;
  return element(
    "ul.tree",
    {},
    element("li.caveat", { hidden: !isStale }, mark("unknown"), "No member with a quorum reports changes, so this list may be outdated."),
    await Promise.all(branches),
    directory.left_out > 0 && element("li.empty", {}, `and ${directory.left_out} more keys`),
  );
}

/**
 * @param {string} key
 * @param {boolean} history
 */
async function showKey(key, history) {
  const request = ++keyRequests;
  const views = [false, true].map((view) =>
    element("button", { click: () => void showKey(key, view), "aria-pressed": String(view === history) }, view ? "History" : "Object"),
  );
  showSheet(key, "", "reading …", views);
  const { command, text } = await ask("key", { key, history }).catch((error) => ({ command: "", text: messageOf(error) }));
  if (request === keyRequests && isSheetOpen()) showSheet(key, command, text, views);
}

/**
 * @param {TraceRow[]} rows
 * @param {Status} status
 */
export function showTrace(rows, status) {
  if (status.is_blind) return update(area("trace"), element("p.empty", {}, BLIND));
  const writes = rows.toReversed().map(({ at, revision, key, writer, object, change }) =>
    element(
      "button.event",
      { click: () => void showKey(key, true) },
      element("time", {}, clock(at)),
      element("span", {}, element("b", {}, object), `: ${change}`, element("small", {}, `writer: ${writer} · revision ${revision}`)),
    ),
  );
  const legend = "Each write to etcd appears here, except leases and normal Events. An asterisk marks a writer that is inferred.";
  update(area("trace"), writes, element("p.empty", {}, legend));
}
