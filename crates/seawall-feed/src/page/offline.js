// Saves the home feed and the user's profile as they are shown. `worker.js` serves the copies while the server cannot be
// reached. The server's response always comes first, so that a deleted post or a block shows at once.

import { all, element } from "./parts.js";

const CACHE = "feed";
const PAGES = ["/", "/?order=latest", "/@me"];
const POSTS_MAX = 100;
/** Changes are collected for this long before the page is saved. */
const DELAY_MS = 200;
const HEADERS = {
  "Content-Type": "text/html; charset=utf-8",
  "Content-Security-Policy": "default-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
};

const path = location.pathname + location.search;
/** Scripts and styles, by the time that all modules have loaded. */
const assets = performance.getEntriesByType("resource").map(({ name }) => name).filter((url) => url.includes("/assets/"));
let timer = 0;

/** The page without what is transient. */
function snapshot() {
  const copy = /** @type {HTMLElement} */ (document.documentElement.cloneNode(true));
  const transient = ".post[hidden], .next, .matches, .wrong, .attachment, dialog > *";
  for (const part of [...all(transient, copy), ...all(".post", copy).slice(POSTS_MAX)]) part.remove();
  for (const part of all("#new, .badge, dialog", copy)) part.hidden = !part.matches("dialog");
  for (const part of all("[open], [aria-busy], [readonly], [data-once]", copy)) {
    ["open", "aria-busy", "readonly", "data-once"].forEach((name) => part.removeAttribute(name));
  }
  copy.querySelector("#toast")?.replaceChildren();
  copy.dataset.saved = new Date().toISOString();
  return copy;
}

/** @param {Cache} cache */
async function removeUnusedFiles(cache) {
  const pages = await Promise.all(PAGES.map((page) => cache.match(page)));
  const used = new Set(pages.flatMap((page) => page?.headers.get("Files")?.split(" ") ?? []));
  for (const { url } of await cache.keys()) {
    const { pathname, search } = new URL(url);
    if (!PAGES.includes(pathname + search) && !used.has(url)) await cache.delete(url);
  }
}

/** @param {Cache} cache */
async function save(cache) {
  // The server's own fallback may be empty.
  if (document.querySelector("[data-stale]")) return;
  const copy = snapshot();
  const images = [...copy.querySelectorAll("img")].map((image) => image.src);
  const files = [...new Set([...assets, ...images])];
  await Promise.allSettled(files.map(async (url) => (await cache.match(url)) ?? cache.add(url)));
  const headers = { ...HEADERS, Files: files.join(" "), Saved: String(Date.now()) };
  await cache.put(path, new Response(`<!doctype html>${copy.outerHTML}`, { headers }));
  await removeUnusedFiles(cache);
}

/** @param {string} saved */
function showBanner(saved) {
  const [banner] = all("#offline");
  const time = new Date(saved).toLocaleString([], { dateStyle: "medium", timeStyle: "short" });
  banner.replaceChildren(`The server cannot be reached. This is what you saw on ${time}. `, element("a", { href: path }, "Try again"));
  banner.hidden = false;
  addEventListener("online", () => location.reload());
}

export async function keepOfflineCopy() {
  const { saved } = document.documentElement.dataset;
  if (saved) return showBanner(saved);
  // Browsers offer both only over HTTPS and on localhost.
  if (!("serviceWorker" in navigator && "caches" in window)) return;
  if (document.querySelector("#log-in")) return void (await caches.delete(CACHE));
  if (!document.querySelector("#notices") || !PAGES.includes(path)) return;
  // After a logout, the Back button shows this page again. The event stream proves that the login is valid.
  await new Promise((resolve) => document.addEventListener("live", resolve, { once: true }));
  // Opened once: after a logout in another tab, this one writes to the deleted cache, which nothing reads.
  const cache = await caches.open(CACHE);
  document.addEventListener("changed", () => {
    clearTimeout(timer);
    timer = setTimeout(() => save(cache).catch(() => {}), DELAY_MS);
  });
  await navigator.serviceWorker.register("/worker.js");
  await save(cache);
}
