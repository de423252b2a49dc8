// Talks to the server.

/** The server sends news every second, so a longer silence means that the page is outdated. */
const MAX_SILENCE_MS = 5000;
const RETRY_MS = 1000;

/** Takes the token out of the address, which may be on a projector. */
function token() {
  if (location.hash.length > 1) {
    sessionStorage.setItem("token", location.hash.slice(1));
    history.replaceState(null, "", location.pathname);
  }
  return sessionStorage.getItem("token") ?? "";
}

const authorization = () => ({ Authorization: `Bearer ${encodeURIComponent(token())}` });

/**
 * Sends a request. A refusal is thrown as an error with the server's text.
 * @template {keyof Routes} R
 * @param {R} route
 * @param {Routes[R][0]} request
 * @returns {Promise<Routes[R][1]>}
 */
export async function ask(route, request) {
  const headers = { ...authorization(), "Content-Type": "application/json" };
  const response = await fetch(`/api/${route}`, { method: "POST", headers, body: JSON.stringify(request) });
  if (!response.ok) throw new Error((await response.text()) || response.statusText);
  return response.json();
}

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/** @typedef {"refused" | "lost"} Break */

/**
 * Reports news for as long as the page is open, and reconnects after each break.
 * @param {(parts: Partial<Parts>) => void} onNews
 * @param {(why: Break) => void} onBreak
 */
export async function listen(onNews, onBreak) {
  for (;;) {
    onBreak(await readNews(onNews).catch(() => /** @type {Break} */ ("lost")));
    await (document.hidden ? nextEvent("visibilitychange") : new Promise((wake) => setTimeout(wake, RETRY_MS)));
  }
}

/** @param {string} name */
const nextEvent = (name) => new Promise((wake) => document.addEventListener(name, wake, { once: true }));

/**
 * @param {(parts: Partial<Parts>) => void} onNews
 * @returns {Promise<Break>}
 */
async function readNews(onNews) {
  const connection = new AbortController();
  const hangUp = () => connection.abort();
  let timer = setTimeout(hangUp, MAX_SILENCE_MS);
  try {
    const response = await fetch("/api/news", { headers: authorization(), signal: connection.signal });
    if (response.status === 401) return "refused";
    if (!response.ok || !response.body) return "lost";
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let unfinished = "";
    for (;;) {
      const { value, done } = await reader.read();
      if (done) return "lost";
      clearTimeout(timer);
      timer = setTimeout(hangUp, MAX_SILENCE_MS);
      const lines = (unfinished + value).split("\n");
      unfinished = lines.pop() ?? "";
      if (lines.length > 0) onNews(Object.assign({}, ...lines.map((line) => JSON.parse(line))));
      // A browser opens only six connections to a server, so a tab that nobody sees gives its own up.
      if (document.hidden) return "lost";
    }
  } finally {
    clearTimeout(timer);
    hangUp();
  }
}
