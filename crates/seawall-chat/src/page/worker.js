// The service worker: shows push notifications, and opens their channel on a click.

/**
 * @typedef {object} Payload
 * @property {string} channel_id
 * @property {string | null} channel_name
 * @property {string | null} guild_name
 * @property {number} count
 * @property {{author: {name: string}, preview: string} | null} message
 */

// The type checker knows only a window's globals.
const worker = /** @type {any} */ (self);
/** @type {ServiceWorkerRegistration} */
const registration = worker.registration;

/** @param {Payload} payload */
async function show({ channel_id: channel, channel_name, guild_name, count, message }) {
  // It replaces the channel's earlier notification, and so includes that one's messages.
  const [shown] = await registration.getNotifications({ tag: channel });
  const total = count + (shown?.data?.total ?? 0);
  const place = guild_name ? ` in #${channel_name} (${guild_name})` : "";
  const lines = [message?.preview, total > 1 ? `${total} new messages` : ""];
  const options = { body: lines.filter(Boolean).join("\n"), tag: channel, renotify: true, data: { total } };
  await registration.showNotification(`${message?.author.name ?? "Messages"}${place}`, options);
}

/** @param {string} channel */
async function openChannel(channel) {
  const windows = await worker.clients.matchAll({ type: "window", includeUncontrolled: true });
  const page = windows.find((/** @type {{url: string}} */ client) => new URL(client.url).pathname === "/app");
  if (!page) return worker.clients.openWindow(`/app#${channel}`);
  page.postMessage(channel);
  return page.focus();
}

worker.onpush = (/** @type {any} */ event) => event.waitUntil(show(event.data.json().data));
worker.onnotificationclick = (/** @type {any} */ event) => {
  event.notification.close();
  event.waitUntil(openChannel(event.notification.tag));
};
