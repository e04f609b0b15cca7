// The service worker: shows notifications, and opens their channel on a click. A message can arrive from each open tab
// and by push, and alerts the user once.

/**
 * @typedef {object} Payload
 * @property {string} channel_id
 * @property {string | null} [channel_name]
 * @property {string | null} [guild_name]
 * @property {number} count
 * @property {{id: string, author: {name: string}, preview: string} | null} message
 */

// The type checker knows only a window's globals.
/** @typedef {{waitUntil: (work: Promise<unknown>) => void}} WorkerEvent */
/** @typedef {{push: {data: {json: () => {data: Payload}}}, message: {data: Payload}, notificationclick: {notification: Notification}}} Events */
/** @typedef {{url: string, postMessage: (channel: string) => void, focus: () => Promise<unknown>}} Tab */
/**
 * @typedef {object} WorkerScope
 * @property {ServiceWorkerRegistration} registration
 * @property {{matchAll: (options: object) => Promise<Tab[]>, openWindow: (url: string) => Promise<unknown>}} clients
 * @property {<T extends keyof Events>(type: T, listener: (event: WorkerEvent & Events[T]) => void) => void} addEventListener
 */
const worker = /** @type {WorkerScope} */ (/** @type {unknown} */ (self));
const { registration } = worker;

/**
 * Notifications are shown one at a time, so that each sees the one before. Pages take the lock too, because Chromium
 * loses track of a notification if the list is read while it is being shown.
 */
const LOCK = "seawall-chat-notifications";
/** A page may be suspended while it has the lock. */
const LOCK_WAIT_MS = 5_000;

/** @param {Payload} payload @param {boolean} isPush */
function enqueue(payload, isPush) {
  const signal = AbortSignal.timeout(LOCK_WAIT_MS);
  const run = () => show(payload, isPush);
  return navigator.locks.request(LOCK, { signal }, run).catch(run);
}

/** @param {Payload} payload @param {boolean} isPush */
async function show({ channel_id: tag, channel_name, guild_name, count, message }, isPush) {
  const [shown] = await registration.getNotifications({ tag });
  // It replaces the channel's earlier notification, and so includes that one's messages. Pushes and tabs are counted
  // apart, because they overlap.
  const data = { pushed: 0, received: 0, ...shown?.data };
  if (isPush) data.pushed += count;

  if (shown && message && BigInt(data.message ?? 0) >= BigInt(message.id)) {
    // Browsers end a subscription whose pushes show nothing.
    if (isPush) await registration.showNotification(shown.title, { body: shown.body, tag, data, silent: true });
    return;
  }

  if (!isPush) data.received = Math.max(data.pushed, data.received) + count;
  data.message = message?.id;
  const total = Math.max(data.pushed, data.received);
  const place = guild_name ? ` in #${channel_name} (${guild_name})` : "";
  const lines = [message?.preview, total > 1 ? `${total} new messages` : ""];
  const options = { body: lines.filter(Boolean).join("\n"), tag, renotify: true, data };
  await registration.showNotification(`${message?.author.name ?? "Messages"}${place}`, options);
}

/** @param {string} channel */
async function openChannel(channel) {
  const tabs = await worker.clients.matchAll({ type: "window", includeUncontrolled: true });
  const page = tabs.find((tab) => new URL(tab.url).pathname === "/app");
  if (!page) return worker.clients.openWindow(`/app#${channel}`);
  page.postMessage(channel);
  return page.focus();
}

worker.addEventListener("push", (event) => event.waitUntil(enqueue(event.data.json().data, true)));
worker.addEventListener("message", (event) => event.waitUntil(enqueue(event.data, false)));
worker.addEventListener("notificationclick", (event) => {
  event.notification.close();
  event.waitUntil(openChannel(event.notification.tag));
});
