// Keeps a page current by requesting it again and applying the differences, which preserves focus and scrolling.

import { Idiomorph } from "./vendor/idiomorph.js";

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 15000;

let isPaused = false;
let isOffline = false;
let latestRequest = 0;

/** @param {Response} response */
export async function parse(response) {
  return new DOMParser().parseFromString(await response.text(), "text/html");
}

/** Pauses or resumes updates, and returns whether they are now paused. */
export function togglePause() {
  isPaused = !isPaused;
  return isPaused;
}

export async function refresh() {
  const request = ++latestRequest;
  let page;
  try {
    const response = await fetch(location.href, {
      headers: { "Blixard-Update": "1" },
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    if (response.status === 401) return location.reload();
    // The last known state is more useful than an error.
    if (response.status < 500) page = await parse(response);
  } catch {
    // The banner below reports the failure, as it does for a reverse proxy's error page.
  }
  if (request !== latestRequest) return;
  const current = document.getElementById("app");
  const next = page?.getElementById("app");
  document.getElementById("offline")?.toggleAttribute("hidden", Boolean(next));
  isOffline = !next;
  showHeld(isPaused);
  if (!page || !current || !next) return;
  // An update lacks the contents of the parts that the browser keeps.
  const kept = next.querySelector(".kept");
  if (kept && !document.getElementById(kept.id)) return location.reload();
  document.title = page.title;
  Idiomorph.morph(current, next, {
    callbacks: {
      beforeNodeMorphed: (node) => !(node instanceof Element && node.matches("[data-keep], input[id]")),
      beforeAttributeUpdated: (name) => name !== "open",
    },
  });
}

/** An update would move the text that the user has selected, or has scrolled back to. */
function isReading() {
  return getSelection()?.isCollapsed === false || (document.getElementById("log")?.scrollTop ?? 0) < -10;
}

export async function keepCurrent() {
  while (document.querySelector("#app[data-live]")) {
    await new Promise((resolve) => setTimeout(resolve, INTERVAL_MS));
    const isHeld = isPaused || isReading();
    showHeld(isHeld);
    if (!isHeld && !document.hidden) await refresh();
  }
}

/** @param {boolean} isHeld */
export function showHeld(isHeld) {
  const button = document.getElementById("pause");
  button?.classList.toggle("paused", isHeld || isOffline);
  const activity = isHeld ? "Paused" : "Live";
  button?.replaceChildren(isOffline ? "Offline" : activity);
}
