// The service worker: serves what `offline.js` has saved while the server cannot be reached, and deletes it when a login
// ends or begins.

/**
 * @typedef {Event & {request: Request, respondWith(response: Promise<Response>): void, waitUntil(work: Promise<unknown>): void}} FetchEvent
 */

const SAVED_PAGES = ["/", "/?order=latest", "/@me"];
const LOGIN_PATHS = /^\/(login|logout|signup|join|invite|reset)(\/|$)/;
/** A browser that stays offline does not learn that its login was revoked, so its copy expires. */
const AGE_MAX_MS = 7 * 24 * 3600 * 1000;
/** A network that drops packets is as good as none after this long. */
const TIMEOUT_MS = 8000;

/** @param {Request} request */
async function savedPage(request) {
  const saved = await caches.match(request.url);
  return saved && Date.now() - Number(saved.headers.get("Saved")) < AGE_MAX_MS ? saved : undefined;
}

/** @param {Request} request */
async function page(request) {
  const loading = fetch(request);
  /** @type {Promise<undefined>} */
  const timeout = new Promise((resolve) => setTimeout(resolve, TIMEOUT_MS));
  const response = await Promise.race([loading.catch(() => undefined), timeout]);
  return response && response.status < 502 ? response : ((await savedPage(request)) ?? loading);
}

self.addEventListener("fetch", (untyped) => {
  const event = /** @type {FetchEvent} */ (untyped);
  const { request } = event;
  const { origin, pathname, search } = new URL(request.url);
  if (origin !== location.origin) return;
  if (LOGIN_PATHS.test(pathname)) {
    event.waitUntil(caches.delete("feed"));
  } else if (request.mode === "navigate" && SAVED_PAGES.includes(pathname + search)) {
    event.respondWith(page(request));
  } else if (["script", "style", "image"].includes(request.destination)) {
    // Their URLs change with their content.
    event.respondWith(caches.match(request.url).then((saved) => saved ?? fetch(request)));
  }
});
