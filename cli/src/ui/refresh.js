// Replaces the content of the page with the server's current version. It builds no markup itself.
"use strict";

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 5000;

/** @returns {Promise<void>} */
async function refresh() {
  /** @type {HTMLElement} */
  const main = document.querySelector("main");
  const response = await fetch(location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (!response.ok) throw new Error(response.statusText);
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const next = page.querySelector("main");
  // A command must not change while the user copies it.
  const selection = getSelection();
  const isSelecting = !selection.isCollapsed && main.contains(selection.anchorNode);
  if (isSelecting) return showOnlyBanner(main, next);
  if (next.isEqualNode(main)) return;
  const focused = main.contains(document.activeElement) && document.activeElement.href;
  const offsets = [...main.querySelectorAll(".scroll")].map((table) => table.scrollLeft);
  main.replaceWith(next);
  next.querySelectorAll(".scroll").forEach((table, index) => (table.scrollLeft = offsets[index] ?? 0));
  [...next.querySelectorAll("a")].find((link) => link.href === focused)?.focus({ preventScroll: true });
}

/**
 * Says that the page is held, unless its data is stale anyway.
 * @param {HTMLElement} main
 * @param {HTMLElement} next
 */
function showOnlyBanner(main, next) {
  const banner = next.querySelector("#stale") ?? document.createElement("p");
  if (!banner.id) {
    Object.assign(banner, { id: "stale", className: "banner held" });
    banner.textContent = "Updates are paused while text is selected.";
  }
  main.querySelector("#stale")?.remove();
  main.prepend(banner);
}

/** @returns {Promise<void>} */
async function repeat() {
  const isAnswered = await refresh().then(() => true, () => false);
  document.getElementById("offline").hidden = isAnswered;
  setTimeout(repeat, INTERVAL_MS);
}

if (document.querySelector("main[data-refresh]")) setTimeout(repeat, INTERVAL_MS);
