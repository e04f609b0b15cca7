// Creates, edits, moves and deletes channels and categories.

import { CATEGORY, outline } from "./categories.js";
import { el } from "./dom.js";
import { addMenuItems, showMenu } from "./menus.js";
import { rich } from "./message.js";
import { PermissionsDialog, overwritesKey, privateTo } from "./overwrites.js";
import { can, isPrivate } from "./permissions.js";
import { checkbox, hint, listDialog, nameField, select } from "./settings.js";
import { webhookList } from "./webhooks.js";
import { confirmLoss, dialog, field } from "./widgets.js";

/** @import { Items } from "./menus.js" */
/** @import { App, Channel, Guild } from "./types.js" */

const TEXT = 0;

/** @param {App} app */
export function install(app) {
  addMenuItems("guild", (guild) => can(app.state.me.id, guild, null, "channels") ? [
    { label: "Create a channel", action: () => create(app, guild, TEXT) },
    { label: "Create a category", action: () => create(app, guild, CATEGORY) },
  ] : []);
  addMenuItems("channel", (channel) => {
    const guild = app.state.guildOf(channel.id);
    return guild ? channelItems(app, guild, channel) : [];
  });
}

/** @param {App} app @param {Guild} guild @param {Channel} channel @returns {Items} */
function channelItems(app, guild, channel) {
  const { state } = app;
  const label = state.label(channel);
  const isThread = Boolean(channel.thread_metadata);
  const canManage = state.can(channel, isThread ? "threads" : "channels");
  const canFill = channel.type === CATEGORY && canManage && can(state.me.id, guild, null, "channels");
  const moves = canManage && !isThread ? moveItems(app, guild, channel) : [];

  return [
    Boolean(channel.topic) && { label: "Show the topic", action: () => showTopic(app, channel) },
    canFill && { label: "Create a channel", action: () => create(app, guild, TEXT, channel.id) },
    canManage && { label: "Edit", action: () => edit(app, channel) },
    moves.some(Boolean) && { label: "Move", action: () => showMenu(`Move ${label}`, moves) },
    !isThread && state.can(channel, "roles") && { label: "Permissions", action: () => new PermissionsDialog(app, guild, channel).open() },
    channel.type === TEXT && state.can(channel, "webhooks")
      && { label: "Webhooks", action: () => listDialog(`Webhooks of ${label}`, webhookList(app, guild, channel)) },
    canManage && { label: "Delete", action: () => confirmDelete(app, guild, channel), isDestructive: true },
  ];
}

/** @param {App} app @param {Channel} channel */
function showTopic(app, channel) {
  const text = el("div", { className: "text", dir: "auto" });
  const box = dialog(`Topic of ${app.state.label(channel)}`, [text]);
  /** @type {App["open"]} */
  const open = (id) => {
    box.close();
    return app.open(id);
  };
  text.append(...rich({ state: app.state, open }, { channel_id: channel.id }, channel.topic ?? ""));
}

/** @param {App} app @param {Guild} guild */
const categoriesOf = ({ state }, guild) => outline(state, guild).filter((one) => one.type === CATEGORY && state.can(one, "channels"));

/** @param {App} app @param {Guild} guild @param {string | null} [chosen] */
function categoryField(app, guild, chosen) {
  /** @type {[string, string][]} */
  const options = categoriesOf(app, guild).map((one) => [`${one.name} (${isPrivate(guild, one) ? "private" : "public"})`, one.id]);
  return options.length > 0 ? select("Category", "category", [["None", ""], ...options], chosen ?? "") : null;
}

/** @param {App} app @param {Guild} guild @param {number} type @param {string} [parent] */
function create(app, guild, type, parent) {
  const me = app.state.me.id;
  const category = type === TEXT ? categoryField(app, guild, parent) : null;
  const fields = [
    nameField(),
    type === TEXT ? field("Topic", "topic") : null,
    category,
    category && hint("Unless you make it private, it takes its category's permissions."),
    can(me, guild, null, "roles") ? checkbox("Private: you choose who can see it", "private", false) : null,
  ];

  dialog(type === TEXT ? "Create a channel" : "Create a category", fields, "Create", async (values) => {
    /** @type {Channel} */
    const channel = await app.api.call("POST", `/guilds/${guild.id}/channels`, {
      type,
      name: values.name,
      topic: values.topic || null,
      parent_id: values.category || null,
      permission_overwrites: values.private ? privateTo(me, guild) : [],
    });
    if (type === TEXT) app.open(channel.id);
    if (values.private) new PermissionsDialog(app, guild, channel).open();
  });
}

/** @param {App} app @param {Channel} channel */
function edit({ state, api }, channel) {
  const topic = channel.type === TEXT ? field("Topic", "topic", { value: channel.topic ?? "" }, "textarea") : null;
  const fields = [nameField(channel.name), ...topic ? [topic] : []];
  const before = fields.map(({ control }) => control.value);

  // Sends only what the user changed, which keeps another manager's edit.
  dialog(`Edit ${state.label(channel)}`, fields, "Save", () => {
    const changed = fields.map(({ control }) => control).filter(({ value }, index) => value !== before[index]);
    return api.call("PATCH", `/channels/${channel.id}`, Object.fromEntries(changed.map(({ name, value }) => [name, value || null])));
  });
}

/** @param {App} app @param {Guild} guild @param {Channel} channel @returns {Items} */
function moveItems(app, guild, channel) {
  const siblings = outline(app.state, guild).filter((one) => one.type === channel.type && (one.parent_id ?? null) === (channel.parent_id ?? null));
  const index = siblings.findIndex(({ id }) => id === channel.id);
  const moveTo = (/** @type {number} */ place) => {
    const order = siblings.filter(({ id }) => id !== channel.id);
    order.splice(place, 0, channel);
    return app.api.call("PATCH", `/guilds/${guild.id}/channels`, order.map(({ id }, position) => ({ id, position })));
  };

  return [
    index > 0 && { label: "Up", action: () => moveTo(index - 1) },
    index < siblings.length - 1 && { label: "Down", action: () => moveTo(index + 1) },
    channel.type === TEXT && categoriesOf(app, guild).length > 0 && { label: "To a category", action: () => changeCategory(app, guild, channel) },
  ];
}

/** @param {App} app @param {Guild} guild @param {Channel} channel */
function changeCategory(app, guild, channel) {
  // A channel with permissions of its own keeps them unless the user says otherwise, so a move exposes nothing.
  const canSync = app.state.can(channel, "roles");
  const sync = checkbox("Replace its permissions with the category's", "sync", canSync && overwritesKey(channel) === "", !canSync);

  dialog(`Move ${app.state.label(channel)}`, [categoryField(app, guild, channel.parent_id), sync], "Move", (values) => {
    const move = { id: channel.id, parent_id: values.category || null, lock_permissions: "sync" in values };
    return app.api.call("PATCH", `/guilds/${guild.id}/channels`, [move]);
  });
}

/** @param {App} app @param {Guild} guild @param {Channel} channel */
function confirmDelete({ state, api }, guild, channel) {
  const warning = channel.type === CATEGORY ? "Its channels are kept, with their permissions."
    : `All its messages are deleted for everyone in ${guild.name}. This cannot be undone.`;
  confirmLoss(`Delete ${state.label(channel)}?`, warning, "Delete", () => api.call("DELETE", `/channels/${channel.id}`));
}
