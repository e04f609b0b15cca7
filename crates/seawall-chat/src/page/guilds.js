// Dialogs that create, join and manage guilds, and edit the user's profile.

import { openSettings } from "./account.js";
import { CATEGORY } from "./categories.js";
import { el } from "./dom.js";
import { addMenuItems } from "./menus.js";
import { can } from "./permissions.js";
import { nameField } from "./settings.js";
import { confirmLoss, dialog, field, showLink } from "./widgets.js";

/** @import { Items } from "./menus.js" */
/** @import { Api, App, Channel, Guild, State, User } from "./types.js" */

/** @param {App} app */
export function install(app) {
  const profile = { label: "Edit profile", action: () => editProfile(app) };
  addMenuItems("guild", (guild) => guildItems(app, guild));
  addMenuItems("channel", (channel) => channelItems(app, channel));
  addMenuItems("member", ({ user }) => [user.id === app.state.me.id ? profile : { label: "Send a message", action: () => openDirect(app, user) }]);
  addMenuItems("account", () => [profile, { label: "Password and logins", action: openSettings }]);
}

/** @param {App} app @param {User} user */
async function openDirect({ state, api, open }, user) {
  const channel = await api.directWith(user.id);
  state.apply("CHANNEL_CREATE", channel);
  open(channel.id);
}

/** @param {App} app */
export function createGuild({ api, open }) {
  dialog("Create a guild", [nameField()], "Create", async (values) => {
    /** @type {{channels: Channel[]}} */
    const { channels } = await api.call("POST", "/guilds", values);
    open(channels[0].id);
  });
}

/** @param {App} app */
export function joinGuild({ api, open }) {
  dialog("Join with an invite", [field("Link or code", "code", { required: true })], "Join", async (values) => {
    const code = values.code.trim().replace(/\/+$/, "").split("/").at(-1) ?? "";
    /** @type {{channel: Channel}} */
    const { channel } = await api.call("POST", `/invites/${encodeURIComponent(code)}`, {});
    open(channel.id);
  });
}

/** @param {State} state @param {Channel[]} channels */
function markAsRead(state, channels) {
  return { label: "Mark as read", action: () => channels.filter((one) => state.isUnread(one)).forEach((one) => state.markRead(one.id)) };
}

/** @param {App} app @param {Guild} guild @returns {Items} */
function guildItems({ state, api }, guild) {
  const { id } = guild;
  const rename = () => dialog("Rename", [nameField(guild.name)], "Save", (values) => api.call("PATCH", `/guilds/${id}`, values));
  const leave = () => confirmLoss(`Leave ${guild.name}?`, "You need a new invite to return.", "Leave", () => api.call("DELETE", `/users/@me/guilds/${id}`));

  return [
    markAsRead(state, [...guild.channels.values()]),
    can(state.me.id, guild, null, "guild") && { label: "Rename", action: rename },
    { label: "Show the guild's id", action: () => showLink(guild.name, "For bots and commands", id) },
    guild.owner_id === state.me.id
      ? { label: "Delete guild", action: () => deleteGuild(api, guild), isDestructive: true }
      : { label: "Leave guild", action: leave, isDestructive: true },
  ];
}

/** @param {Api} api @param {Guild} guild */
function deleteGuild(api, guild) {
  // The title shows neither repeated spaces nor how an accent is encoded.
  const asShown = (/** @type {string} */ text) => text.normalize().replace(/\s+/g, " ").trim();
  const warning = el("p", {}, "All its channels, messages and files are deleted for everyone. This cannot be undone.");
  const box = dialog(`Delete ${guild.name}?`, [warning, field("Type the guild's name", "name", { required: true })], "Delete", (values) => {
    if (asShown(values.name) !== asShown(guild.name)) throw new Error("That is not the guild's name.");
    return api.call("DELETE", `/guilds/${guild.id}`);
  });
  box.classList.add("destructive");
}

/** @param {App} app @param {Channel} channel @returns {Items} */
function channelItems({ state }, channel) {
  const children = [...state.guildOf(channel.id)?.channels.values() ?? []].filter((one) => one.parent_id === channel.id);
  return [markAsRead(state, channel.type === CATEGORY ? children : [channel])];
}

/** @param {App} app */
function editProfile({ state, api }) {
  const fields = [field("Display name", "shown", { pattern: ".{0,32}", title: "At most 32 characters", value: state.me.global_name ?? "" }),
    field("Picture", "picture", { type: "file", accept: "image/*" })];
  dialog("Your profile", fields, "Save", async ({ shown }, form) => {
    const picture = /** @type {File} */ (form.get("picture"));
    await api.call("PATCH", "/users/@me", { global_name: shown || null, avatar: picture.size ? await avatarOf(picture) : undefined });
  });
}

/** The middle of a picture as a small square, so that a phone's photo fits the request. @param {Blob} file */
async function avatarOf(file) {
  const image = await createImageBitmap(file);
  const side = Math.min(image.width, image.height);
  const canvas = el("canvas", { width: 128, height: 128 });
  canvas.getContext("2d")?.drawImage(image, (image.width - side) / 2, (image.height - side) / 2, side, side, 0, 0, 128, 128);
  return canvas.toDataURL();
}
