// The order of a guild's channels, their signs, and the headings of categories, which can be collapsed.

import { byId, el } from "./dom.js";
import { atPointer, openMenu } from "./menus.js";
import { isPrivate } from "./permissions.js";
import { button, icon } from "./widgets.js";

/** @import { App, Channel, Guild, State } from "./types.js" */

export const CATEGORY = 4;
const LOCK = "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4";
const CHEVRON = "M6 9l6 6 6-6";

/** Channels outside categories, then each category with its channels. Threads follow their channel. @param {State} state @param {Guild} guild */
export function outline(state, guild) {
  const channels = state.textChannels(guild);
  const withThreads = (/** @type {Channel} */ channel) => [channel, ...state.threads(guild, channel)];
  const categories = [...guild.channels.values()].filter(({ type }) => type === CATEGORY)
    .sort((a, b) => (a.position ?? 0) - (b.position ?? 0) || byId(a.id, b.id));

  const rows = channels.filter((channel) => !guild.channels.has(channel.parent_id ?? "")).flatMap(withThreads);
  for (const category of categories) {
    const children = channels.filter((channel) => channel.parent_id === category.id);
    const canFill = state.can(category, "view") && state.can(category, "channels");
    if (children.length > 0 || canFill) rows.push(category, ...children.flatMap(withThreads));
  }
  return rows;
}

/** A muted channel stands out only for a mention. @param {State} state @param {Channel} channel */
export function standsOut(state, channel) {
  return state.isMuted(channel) ? state.reads.of(channel.id).mentions.size > 0 : state.isUnread(channel);
}

/** A collapsed category still shows what is open or unread. @param {App} app @param {Channel} channel @returns {boolean} */
export function isListed(app, channel) {
  const { state } = app;
  const category = (channel.thread_metadata ? state.channel(channel.parent_id) : channel)?.parent_id;
  if (!category || !app.saved.get(`collapsed/${category}`)) return true;

  const guild = state.guildOf(channel.id);
  const family = [channel, ...guild ? state.threads(guild, channel) : []];
  return family.some((one) => app.paneOf(one.id) || standsOut(state, one));
}

/** @param {Guild} guild @param {Channel} channel */
export function signOf(guild, channel) {
  if (channel.thread_metadata) return "└";
  return isPrivate(guild, channel) ? icon(LOCK) : "#";
}

/** @param {State} state @param {string | null} id */
export function openChannelMenu(state, id) {
  const channel = state.channel(id);
  if (channel) openMenu("channel", state.label(channel), channel);
}

/** @param {App} app @param {Channel} category */
export function categoryRow({ state, saved, redraw }, { id, name }) {
  const key = `collapsed/${id}`;
  const toggle = button(icon(CHEVRON), () => {
    if (saved.get(key)) saved.delete(key);
    else saved.set(key, true);
    toggle.ariaExpanded = String(!saved.get(key));
    redraw();
  }, "toggle");
  toggle.append(el("span", {}, name));
  toggle.ariaExpanded = String(!saved.get(key));

  const menu = () => openChannelMenu(state, id);
  return el("li", { className: "category", data: { category: id }, oncontextmenu: atPointer(menu) },
    toggle, button("⋯", menu, "quiet category-menu", `Menu of ${name}`));
}
