// Dialogs that create, join and manage guilds and channels, and edit the user's profile.

import { openSettings } from "./account.js";
import { CATEGORY } from "./categories.js";
import { el } from "./dom.js";
import { addMenuItems } from "./menus.js";
import { can } from "./permissions.js";
import { confirmLoss, dialog, field, showLink } from "./widgets.js";

/** @import { Items } from "./menus.js" */
/** @import { Api, App, Channel, Guild, State, User } from "./types.js" */

const INVITE_SECONDS = 7 * 86_400;
const name = (value = "") => field("Name", "name", { required: true, pattern: ".{0,100}", title: "At most 100 characters", value });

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
  dialog("Create a guild", [name()], "Create", async (values) => {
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

/** @param {App} app @param {Guild} guild */
export function invite({ state, api }, guild) {
  const ages = [["7 days", INVITE_SECONDS], ["1 day", 86_400], ["1 hour", 3600], ["Never", 0]].map(([text, age]) => new Option(`${text}`, `${age}`));
  const uses = field("Maximum uses (0 for no limit)", "uses", { type: "number", min: 0, max: 100, value: 0 });
  dialog(`Invite people to ${guild.name}`, [field("Expires after", "age", {}, "select", ages), uses], "Create link", async (values) => {
    const limits = { max_age: Number(values.age), max_uses: Number(values.uses) };
    /** @type {{code: string}} */
    const { code } = await api.call("POST", `/channels/${state.textChannels(guild)[0]?.id}/invites`, limits);
    showLink("Invite link", "Send this link", `${location.origin}/invite/${code}`);
  });
}

/** @param {State} state @param {Channel[]} channels */
function markAsRead(state, channels) {
  return { label: "Mark as read", action: () => channels.filter((one) => state.isUnread(one)).forEach((one) => state.markRead(one.id)) };
}

/** @param {App} app @param {Guild} guild @returns {Items} */
function guildItems({ state, api, open }, guild) {
  const { id } = guild;
  const create = () => dialog("Create a channel", [name(), field("Topic", "topic")], "Create", async (values) => {
    /** @type {Channel} */
    const channel = await api.call("POST", `/guilds/${id}/channels`, values);
    open(channel.id);
  });
  const rename = () => dialog("Rename", [name(guild.name)], "Save", (values) => api.call("PATCH", `/guilds/${id}`, values));
  const leave = () => confirmLoss(`Leave ${guild.name}?`, "You need a new invite to return.", "Leave", () => api.call("DELETE", `/users/@me/guilds/${id}`));

  return [
    can(state.me.id, guild, null, "channels") && { label: "Create a channel", action: create },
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
function channelItems({ state, api }, channel) {
  const path = `/channels/${channel.id}`;
  const fields = () => [name(channel.name), channel.type === 0 ? field("Topic", "topic", { value: channel.topic ?? "" }) : null];
  const webhook = async (/** @type {Record<string, string>} */ values) => {
    /** @type {{id: string, token: string}} */
    const { id, token } = await api.call("POST", `${path}/webhooks`, values);
    showLink("Webhook", "Anyone with this link can post here", `${location.origin}/api/webhooks/${id}/${token}`);
  };
  const isCategory = channel.type === CATEGORY;
  const children = [...state.guildOf(channel.id)?.channels.values() ?? []].filter((one) => one.parent_id === channel.id);
  const warning = isCategory ? "Its channels are kept." : "All its messages are deleted for everyone.";
  const remove = () => confirmLoss(`Delete ${state.label(channel)}?`, warning, "Delete", () => api.call("DELETE", path));
  const canManage = state.can(channel, "channels");

  return [
    markAsRead(state, isCategory ? children : [channel]),
    canManage && { label: "Edit", action: () => dialog("Edit", fields(), "Save", (values) => api.call("PATCH", path, values)) },
    channel.type === 0 && state.can(channel, "webhooks") && { label: "Create a webhook", action: () => dialog("Create a webhook", [name()], "Create", webhook) },
    canManage && { label: "Delete", action: remove, isDestructive: true },
  ];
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
