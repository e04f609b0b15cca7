// Pins messages, and lists a channel's pins in the panel.

import { CATEGORY } from "./categories.js";
import { Listing, PAGE } from "./listing.js";
import { addMenuItems } from "./menus.js";
import { showPanel } from "./panel.js";
import { preview } from "./preview.js";
import { button } from "./widgets.js";

/** @import { App, Channel, Message } from "./types.js" */
/** @typedef {{pinned_at: string, message: Message}} Pin */

/** @param {App} app */
export function install(app) {
  /** @type {{channel: string, list: Listing<Pin>} | null} */
  let shown = null;
  const open = (/** @type {Channel} */ channel) => {
    const list = pinList(app, channel);
    showPanel(`Pinned in ${app.state.label(channel)}`, [list.node], () => { shown = null; });
    shown = { channel: channel.id, list };
  };

  addMenuItems("channel", (channel) => [channel.type !== CATEGORY && { label: "Pinned messages", action: () => open(channel) }]);
  addMenuItems("message", (message) => [
    canPin(app, message) && { label: message.pinned ? "Unpin" : "Pin", action: () => setPinned(app, message, !message.pinned) },
  ]);

  app.on("READY", () => shown?.list.reload());
  app.on("CHANNEL_PINS_UPDATE", (/** @type {{channel_id: string}} */ event) => shown?.channel === event.channel_id && shown.list.reload());
  for (const type of ["MESSAGE_UPDATE", "MESSAGE_DELETE", "MESSAGE_DELETE_BULK"]) {
    app.on(type, (/** @type {{id?: string, ids?: (string | undefined)[]}} */ { id, ids = [id] }) => {
      if (shown?.list.items.some(({ message }) => ids.includes(message.id))) shown.list.reload();
    });
  }
}

/** @param {App} app @param {Message} message */
function canPin({ state }, message) {
  const channel = state.channel(message.channel_id);
  return state.can(channel, "pin") || state.can(channel, "moderate");
}

/** @param {App} app @param {Message} message @param {boolean} isPinned */
function setPinned({ api }, message, isPinned) {
  return api.call(isPinned ? "PUT" : "DELETE", `/channels/${message.channel_id}/messages/pins/${message.id}`);
}

/** @param {App} app @param {Channel} channel @returns {Listing<Pin>} */
function pinList(app, channel) {
  return new Listing({
    async load(/** @type {Pin | undefined} */ last) {
      const before = last ? `&before=${encodeURIComponent(last.pinned_at)}` : "";
      /** @type {{items: Pin[]}} */
      const { items } = await app.api.call("GET", `/channels/${channel.id}/messages/pins?limit=${PAGE}${before}`);
      return items;
    },
    row({ message }) {
      const unpin = canPin(app, message) ? button("Unpin", () => setPinned(app, message, false), "quiet unpin") : null;
      return { id: message.id, title: "", content: preview(app, message, unpin) };
    },
    empty: "No pinned messages. Pin one from its ⋯ menu.",
    isPaged: true,
  });
}
