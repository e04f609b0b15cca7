// Takes the composer's place where the user cannot write, and says why.

import { el, write } from "./dom.js";
import { dateOf } from "./listing.js";
import { timeoutEnd } from "./permissions.js";

/** @import { App, Channel } from "./types.js" */

/** A timeout can outlast the longest delay of a timer, and timers stop while the computer sleeps. */
const RECHECK_MS = 60_000;
let timer = 0;

/** @param {App} app @param {HTMLElement} composer @param {Channel | null} channel */
export function showComposerOrReason({ state, redraw }, composer, channel) {
  composer.hidden = !channel || !state.can(channel, "send");
  const shown = composer.parentElement?.querySelector(".read-only");
  if (!channel || !composer.hidden) return shown?.remove();

  const notice = shown ?? el("p", { className: "read-only", role: "status" });
  const end = timeoutEnd(state.guildOf(channel.id)?.members.get(state.me.id));
  if (!shown) composer.after(notice);
  write(notice, end ? `You are timed out until ${dateOf(end)}.` : "You do not have permission to send messages here.");

  // No event marks the end of a timeout.
  clearTimeout(timer);
  if (end) timer = setTimeout(redraw, Math.min(Date.parse(end) - Date.now(), RECHECK_MS));
}
