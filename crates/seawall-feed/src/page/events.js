// Announces new posts and counts unread notifications.

import { all } from "./parts.js";

/** The server starts a stream with at most this many unread notifications. */
const UNREAD_MAX = 20;
const RETRY_MIN_MS = 2000;
const RETRY_MAX_MS = 60000;

const [hint] = all("#new");
const [badge] = all("#notices .badge");
const title = document.title.replace(/^\(\d+\+?\) /, "");
/** @type {Set<string>} */
const unread = new Set();
/** @type {EventSource | undefined} */
let stream;
let last = "";
let retryMs = RETRY_MIN_MS;
let retryTimer = 0;

function showUnread() {
  badge.textContent = unread.size >= UNREAD_MAX ? `${UNREAD_MAX}+` : String(unread.size);
  badge.hidden = unread.size === 0;
  document.title = badge.hidden ? title : `(${badge.textContent}) ${title}`;
}

/** Connects only while the tab is visible: a browser has six connections to a server, and a seventh tab would hang. */
function connect() {
  stream?.close();
  clearTimeout(retryTimer);
  delete badge.dataset.live;
  if (document.hidden) return;
  const source = (stream = new EventSource(`/events?last=${last}`));
  /** @type {(name: string, handle: (data: {new: number, id: string}) => void) => void} */
  const on = (name, handle) =>
    source.addEventListener(name, (event) => {
      last = event.lastEventId;
      handle(JSON.parse(event.data));
    });
  on("here", () => {
    retryMs = RETRY_MIN_MS;
    badge.dataset.live = "";
    document.dispatchEvent(new Event("live"));
  });
  on("posts", ({ new: count }) => {
    if (!hint) return;
    hint.textContent = count === 1 ? "1 new post" : `${count} new posts`;
    hint.hidden = false;
  });
  on("notice", ({ id }) => {
    unread.add(id);
    showUnread();
  });
  // The browser reconnects after a network error, but not after an error response.
  source.onerror = () => {
    if (source.readyState !== EventSource.CLOSED) return;
    retryTimer = setTimeout(connect, retryMs);
    retryMs = Math.min(2 * retryMs, RETRY_MAX_MS);
  };
}

export function listen() {
  if (!badge) return;
  document.addEventListener("visibilitychange", connect);
  // New posts are counted from now.
  document.addEventListener("timeline", () => {
    if (hint) hint.hidden = true;
    last = "";
    connect();
  });
  connect();
}
