// Attachments' URLs expire after a day, and a tab may stay open for longer. Reading a message again renews them.

/** @import { App, Attachment, Message } from "./types.js" */

const CHECK_MS = 1_000;
/** A URL is renewed this long before it expires. */
const MARGIN_MS = 3_600_000;
/** The pause before asking for the same message again: the request may have failed, or this device's clock is wrong. */
const RETRY_MS = 60_000;

/** @param {Attachment} file */
function expiresSoon({ url }) {
  const expiry = /[?&]ex=(\w+)/.exec(url)?.[1];
  return expiry !== undefined && parseInt(expiry, 16) * 1000 < Date.now() + MARGIN_MS;
}

/** Keeps the URLs in the open channel and thread valid. @param {App} app */
export function renewFileUrls({ state, api }) {
  /** @type {Set<string>} */
  const requested = new Set();
  setInterval(() => requested.clear(), RETRY_MS);

  setInterval(async () => {
    if (document.hidden) return;
    const messages = [state.open, state.thread].flatMap((channel) => channel ? state.timeline(channel).messages : []);
    const due = messages.filter((message) => !requested.has(message.id) && message.attachments?.some(expiresSoon)).at(-1);
    if (!due) return;

    requested.add(due.id);
    /** @type {Promise<Message[]>} */
    const page = api.call("GET", `/channels/${due.channel_id}/messages?limit=100&around=${due.id}`);
    for (const message of await page.catch(() => [])) {
      requested.add(message.id);
      if (message.attachments.length > 0) state.apply("MESSAGE_UPDATE", message);
    }
  }, CHECK_MS);
}
