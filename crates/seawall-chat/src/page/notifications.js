// The switch for notifications, and the desktop notifications of an open page. worker.js shows them.

import { $, byId, el } from "./dom.js";
import { rich } from "./message.js";
import { isWanted } from "./notification-settings.js";
import { findWorker, isSubscribed, startWorker, subscribe, unsubscribe } from "./push.js";
import { messageOf } from "./widgets.js";

/** @import { App, Message } from "./types.js" */

/** The id of the user that has turned notifications on in this browser. */
const ENABLED_KEY = "seawall-chat-notify";
/** EPHEMERAL, LOADING and SUPPRESS_NOTIFICATIONS. */
const SILENT = 1 << 6 | 1 << 7 | 1 << 12;
const PREVIEW_CHARS_MAX = 300;
/** How long a page whose user is away waits for another tab or device to mark a message as read. */
const ACK_WAIT_MS = 1_500;
/** Held by worker.js while it shows a notification. */
const LOCK = "seawall-chat-notifications";
const LOCK_WAIT_MS = 5_000;

const toggle = /** @type {HTMLInputElement} */ ($("notify"));
const note = $("notify-note");

/** @param {App} app */
export function install(app) {
  toggle.disabled = true;
  if (!("serviceWorker" in navigator && "Notification" in window)) {
    note.textContent = isSecureContext ? "This browser does not support them." : "They need HTTPS.";
    return;
  }

  toggle.onchange = () => change(app, toggle.checked ? turnOn : turnOff);
  navigator.serviceWorker.onmessage = (event) => app.open(event.data);
  app.beforeLogOut.push(() => turnOff(app));

  app.on("READY", () => change(app, restore));
  app.on("MESSAGE_CREATE", (/** @type {Message} */ message) => notify(app, message));
  app.on("MESSAGE_ACK", (/** @type {{channel_id: string, message_id: string}} */ ack) =>
    close((shown) => shown.tag === ack.channel_id && byId(shown.data?.message ?? "0", ack.message_id) <= 0));
  app.on("MESSAGE_DELETE", (/** @type {{id: string}} */ { id }) => close((shown) => shown.data?.message === id));
}

/** @param {App} app */
function isOn(app) {
  return localStorage.getItem(ENABLED_KEY) === app.state.me.id && Notification.permission === "granted";
}

/** @param {App} app @param {(app: App) => Promise<void>} action */
async function change(app, action) {
  toggle.disabled = true;
  note.textContent = "";
  await action(app).catch((error) => { note.textContent = messageOf(error); });
  toggle.checked = isOn(app);
  toggle.disabled = false;
}

/** A subscription ends with its login, and is then renewed. @param {App} app */
async function restore(app) {
  if (await isSubscribed(app.api)) {
    localStorage.setItem(ENABLED_KEY, app.state.me.id);
    await startWorker();
  } else if (isOn(app)) {
    await turnOn(app);
  }
}

/** @param {App} app */
async function turnOn(app) {
  if (Notification.permission !== "granted" && (await Notification.requestPermission()) !== "granted") {
    throw new Error("Allow notifications for this site in the browser's settings.");
  }
  const registration = await startWorker();
  localStorage.setItem(ENABLED_KEY, app.state.me.id);

  // Not awaited: a browser that cannot reach its push service may never respond.
  subscribe(app.api, registration)
    .then(() => (isOn(app) ? undefined : unsubscribe(app.api)))
    .catch((error) => { note.textContent = `Only while this page is open, because push failed: ${messageOf(error)}`; });
}

/** The next user of this browser must not see this one's messages. @param {App} app */
async function turnOff(app) {
  localStorage.removeItem(ENABLED_KEY);
  await Promise.all([unsubscribe(app.api), close(() => true)]);
}

/** @param {App} app @param {Message} message */
async function notify(app, message) {
  const { state } = app;
  const channel = state.channel(message.channel_id);
  if (!channel || message.author.id === state.me.id || message.flags & SILENT || !isOn(app)) return;
  if (app.isReading(channel.id) || !(await isWanted(app, channel, message))) return;

  if (state.isAway) {
    await new Promise((done) => { setTimeout(done, ACK_WAIT_MS); });
    if (byId(state.readUpTo(channel.id), message.id) >= 0) return;
  }

  const author = { name: state.nameIn(channel.id, message.author) };
  (await findWorker())?.active?.postMessage({
    channel_id: channel.id,
    channel_name: channel.name,
    guild_name: state.guildOf(channel.id)?.name,
    count: 1,
    message: { id: message.id, author, preview: previewOf(app, message) },
  });
}

/** The text as it is drawn, with names for mentions and with spoilers covered. @param {App} app @param {Message} message */
function previewOf(app, message) {
  const [embed] = message.embeds;
  const drawn = el("div", {}, ...rich(app, message, message.content || embed?.title || embed?.description || ""));
  drawn.querySelectorAll(".spoiler").forEach((cover) => cover.replaceWith("[spoiler]"));
  drawn.querySelectorAll("li, pre, blockquote, h4, h5, h6").forEach((block) => block.append("\n"));

  const text = drawn.textContent || message.attachments.map((file) => file.filename).join(", ");
  return [...text].slice(0, PREVIEW_CHARS_MAX).join("");
}

/** @param {(shown: Notification) => boolean} isObsolete */
async function close(isObsolete) {
  const registration = await findWorker();
  if (!registration) return;

  const list = () => registration.getNotifications();
  /** @type {Notification[]} */
  const all = await navigator.locks.request(LOCK, { signal: AbortSignal.timeout(LOCK_WAIT_MS) }, list).catch(list);
  for (const shown of all.filter(isObsolete)) shown.close();
}
