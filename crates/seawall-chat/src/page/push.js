// The service worker's registration, and this browser's Web Push subscription.

/** @import { Api } from "./types.js" */

const WORKER = "/app/worker.js";
const SUBSCRIPTIONS = "/users/@me/push-subscriptions";
/** The server's id of this browser's subscription. It outlives the tab, as the subscription does. */
const SAVED_KEY = "seawall-chat-push";

export const findWorker = () => navigator.serviceWorker.getRegistration(WORKER);

/** `navigator.serviceWorker.ready` would never resolve, because the page is outside the worker's scope. */
export async function startWorker() {
  const registration = await navigator.serviceWorker.register(WORKER);
  const worker = registration.installing ?? registration.waiting;
  if (registration.active || !worker) {
    // For the same reason, loading the page does not update the worker.
    registration.update().catch(() => {});
    return registration;
  }

  await new Promise((done) => {
    worker.addEventListener("statechange", () => ["activated", "redundant"].includes(worker.state) && done(undefined));
  });
  return registration;
}

/** @param {Api} api */
export async function isSubscribed(api) {
  const id = localStorage.getItem(SAVED_KEY);
  if (!id || !(await current())) return false;
  /** @type {{id: string}[]} */
  const all = await api.call("GET", SUBSCRIPTIONS);
  return all.some((subscription) => subscription.id === id);
}

/** @param {Api} api @param {ServiceWorkerRegistration} registration */
export async function subscribe(api, registration) {
  // An earlier subscription may be another user's, or be bound to another key.
  await unsubscribe(api);

  /** @type {{public_key: string}} */
  const key = await api.call("GET", "/push/key");
  const subscription = await registration.pushManager.subscribe({ userVisibleOnly: true, applicationServerKey: key.public_key });
  /** @type {{id: string}} */
  const saved = await api.call("POST", SUBSCRIPTIONS, subscription.toJSON());
  localStorage.setItem(SAVED_KEY, saved.id);
}

/** @param {Api} api */
export async function unsubscribe(api) {
  const id = localStorage.getItem(SAVED_KEY);
  localStorage.removeItem(SAVED_KEY);
  await (await current())?.unsubscribe();
  // If this fails, the server deletes the subscription when the push service reports that it is gone.
  if (id) await api.call("DELETE", `${SUBSCRIPTIONS}/${id}`).catch(() => {});
}

async function current() {
  return (await findWorker())?.pushManager?.getSubscription();
}
