// The addresses of channels and messages: /app#CHANNEL and /app#CHANNEL/MESSAGE.

import { CATEGORY } from "./categories.js";
import { addMenuItems } from "./menus.js";
import { showLink } from "./widgets.js";

/** @typedef {{channel: string, message?: string}} Address */

/** This tab's last address, which outlasts a visit to the account page. */
const SAVED_KEY = "seawall-chat-open";

/** @param {string} channel @param {string} [message] */
export const addressOf = (channel, message) => `${location.origin}/app#${channel}${message ? `/${message}` : ""}`;

/** @returns {Address | null} */
export function currentAddress() {
  const fragment = location.hash.slice(1) || sessionStorage.getItem(SAVED_KEY);
  const found = /^(\d{1,19})(?:\/(\d{1,19}))?$/.exec(fragment ?? "");
  return found && { channel: found[1], message: found[2] };
}

/** @param {Address} address @param {boolean} isStep whether Back returns to the present address */
export function showAddress({ channel, message }, isStep) {
  const url = addressOf(channel, message);
  if (isStep && url !== location.href) history.pushState(null, "", url);
  else history.replaceState(null, "", url);
  sessionStorage.setItem(SAVED_KEY, location.hash.slice(1));
}

export function install() {
  const item = (/** @type {string} */ url) => ({ label: "Copy link", action: () => copy(url) });
  addMenuItems("channel", ({ id, type }) => [type !== CATEGORY && item(addressOf(id))]);
  addMenuItems("message", ({ id, channel_id }) => [item(addressOf(channel_id, id))]);
}

/** @param {string} url */
async function copy(url) {
  try {
    await navigator.clipboard.writeText(url);
  } catch {
    // The clipboard API needs HTTPS, and the browser may refuse it.
    showLink("Link", "It opens for those who can see the channel", url);
  }
}
