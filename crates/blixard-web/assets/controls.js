// Search as you type, confirmations as dialogs, and copying commands. Links and forms also work without this script.

import { keepCurrent, parse, refresh, showHeld, togglePause } from "./live.js";

const SEARCH_DELAY_MS = 200;
const TOAST_MS = 4000;

const dialog = document.querySelector("dialog");
let searchTimer = 0;
let toastTimer = 0;

/** @param {string} text */
function toast(text) {
  const element = document.getElementById("toast");
  element?.replaceChildren(text);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => element?.replaceChildren(), TOAST_MS);
}

/**
 * Returns the part of another page that is meant to be embedded, or null if it cannot be loaded.
 * @param {string} url
 */
async function loadPart(url) {
  const page = await fetch(url).then(parse, () => null);
  return page?.querySelector("[data-part]") ?? null;
}

/** @param {string} url */
async function confirmAction(url) {
  const form = await loadPart(url);
  if (!form || !dialog) return location.assign(url);
  dialog.replaceChildren(form);
  dialog.showModal();
}

/** @param {Element} button */
async function copyCommand(button) {
  const code = button.previousElementSibling;
  if (!code) return;
  try {
    await navigator.clipboard.writeText(code.textContent ?? "");
    toast("Copied");
  } catch {
    // Browsers offer the clipboard only on HTTPS and loopback.
    getSelection()?.selectAllChildren(code);
  }
}

async function loadUnfolded() {
  for (const link of document.querySelectorAll("details[open] > a[data-load]")) {
    link.removeAttribute("data-load");
    const part = link instanceof HTMLAnchorElement && (await loadPart(link.href));
    if (part) link.replaceWith(part);
  }
}

document.addEventListener("click", (event) => {
  const control = event.target instanceof Element && event.target.closest("a, button");
  if (!control || event.ctrlKey || event.metaKey) return;
  if (control.matches("[data-action]") && control instanceof HTMLAnchorElement) {
    event.preventDefault();
    confirmAction(control.href);
  } else if (control.matches("dialog [data-close]")) {
    event.preventDefault();
    dialog?.close();
  } else if (control.matches("[data-copy]")) {
    copyCommand(control);
  } else if (control.id === "pause") {
    showHeld(togglePause());
  }
});

// A double click must not restart a VM twice.
document.addEventListener("submit", ({ submitter }) => {
  if (submitter?.closest("[data-part]")) submitter.setAttribute("disabled", "");
});

document.addEventListener("input", ({ target }) => {
  if (!(target instanceof HTMLInputElement) || target.id !== "search") return;
  clearTimeout(searchTimer);
  searchTimer = setTimeout(() => {
    const url = new URL(location.href);
    url.search = target.value ? new URLSearchParams({ q: target.value }).toString() : "";
    history.replaceState(null, "", url);
    refresh();
  }, SEARCH_DELAY_MS);
});

document.addEventListener("keydown", (event) => {
  const search = document.getElementById("search");
  if (event.key !== "/" || !search || document.activeElement?.matches("input, textarea")) return;
  event.preventDefault();
  search.focus();
});

document.addEventListener("toggle", loadUnfolded, true);
addEventListener("pagehide", () => dialog?.close());
for (const link of document.querySelectorAll(".tabs [aria-current]")) {
  // On a phone, the tabs may scroll sideways.
  link.parentElement?.scrollBy(link.getBoundingClientRect().left - innerWidth / 3, 0);
}
loadUnfolded();
keepCurrent();
