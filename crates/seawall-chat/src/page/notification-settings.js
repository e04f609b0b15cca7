// Notification levels and mutes. The server stores them, and applies the same rules to push (notification_settings.rs).

import { el } from "./dom.js";
import { isFollowing } from "./following.js";
import { addMenuItems } from "./menus.js";
import { dialog, field } from "./widgets.js";

/** @import { ApiError, App, Channel, Guild, Message } from "./types.js" */
/** @typedef {{message_notifications: number, muted: boolean, mute_config: {end_time: string} | null}} Setting */
/** @typedef {Setting & {guild_id: string | null, version: number, channel_overrides: (Setting & {channel_id: string})[]}} Settings */

const LEVEL = { all: 0, mentions: 1, nothing: 2, inherit: 3 };
const LEVEL_LABELS = ["All messages", "Mentions", "Nothing"];
const MUTE_MINUTES = { "For 15 minutes": 15, "For 1 hour": 60, "For 8 hours": 480, "For 24 hours": 1440 };
/** @type {Setting} */
const UNSET = { message_notifications: LEVEL.inherit, muted: false, mute_config: null };
/** Takes the place of a guild's id for direct messages. */
const DIRECT = "@me";
const RETRY_MS = 10_000;
/** A longer delay would overflow a timer. */
const TIMER_MS_MAX = 2 ** 31 - 1;

/** @type {Map<string, Settings>} */
const byScope = new Map();
let loading = Promise.resolve();
let unmuteTimer = 0;

const pathOf = (/** @type {string} */ scope) => `/users/@me/guilds/${scope}/settings`;
const endOf = (/** @type {Setting} */ { mute_config }) => (mute_config ? Date.parse(mute_config.end_time) : Infinity);
const isMuted = (/** @type {Setting} */ setting) => setting.muted && endOf(setting) > Date.now();
const levelOf = (/** @type {Setting[]} */ chain) =>
  chain.map((setting) => setting.message_notifications).find((level) => level !== LEVEL.inherit) ?? LEVEL.mentions;

/** @param {App} app */
export function install(app) {
  app.state.isMuted = (channel) => chainOf(app, channel.guild_id ?? DIRECT, channel).some(isMuted);

  app.on("READY", () => load(app, DIRECT));
  app.on("GUILD_CREATE", (/** @type {Guild} */ guild) => load(app, guild.id));
  app.on("USER_GUILD_SETTINGS_UPDATE", (/** @type {Settings} */ settings) => store(app, settings));

  const label = "Notification settings";
  addMenuItems("guild", (guild) => [{ label, action: () => edit(app, guild.name, guild.id, null) }]);
  addMenuItems("channel", (channel) =>
    [{ label, action: () => edit(app, app.state.label(channel), channel.guild_id ?? DIRECT, channel) }]);
}

/** Whether the user wants a notification of a message. @param {App} app @param {Channel} channel @param {Message} message */
export async function isWanted(app, channel, message) {
  await loading;
  const chain = chainOf(app, channel.guild_id ?? DIRECT, channel);
  if (chain.some(isMuted) || levelOf(chain) === LEVEL.nothing) return false;
  if (!channel.guild_id || app.state.mentionsMe(message)) return true;
  if (channel.thread_metadata && chain[0].message_notifications === LEVEL.inherit) return isFollowing(app, channel);
  return levelOf(chain) === LEVEL.all;
}

/**
 * The setting of a channel, then those of what contains it.
 * @param {App} app @param {string} scope @param {Channel | null} channel @returns {Setting[]}
 */
function chainOf(app, scope, channel) {
  const settings = byScope.get(scope);
  if (!channel) return [settings ?? UNSET];
  const own = settings?.channel_overrides.find((override) => override.channel_id === channel.id);
  return [own ?? UNSET, ...chainOf(app, scope, app.state.channel(channel.parent_id))];
}

/** One request at a time. @param {App} app @param {string} scope */
function load(app, scope) {
  // Versions start again when the user rejoins a guild.
  const known = byScope.get(scope);
  if (known) known.version = 0;

  loading = loading
    .then(async () => store(app, await app.api.call("GET", pathOf(scope))))
    .catch((/** @type {ApiError} */ error) => {
      if (error.status !== 404) setTimeout(() => load(app, scope), RETRY_MS);
    });
}

/** @param {App} app @param {Settings} settings */
function store(app, settings) {
  const scope = settings.guild_id ?? DIRECT;
  if (settings.version >= (byScope.get(scope)?.version ?? 0)) byScope.set(scope, settings);
  redraw(app);
}

/** Draws now, and again when the next mute ends. @param {App} app */
function redraw(app) {
  app.redraw();
  const all = [...byScope.values()].flatMap((settings) => [settings, ...settings.channel_overrides]);
  const next = Math.min(...all.filter(isMuted).map(endOf));
  clearTimeout(unmuteTimer);
  unmuteTimer = setTimeout(() => redraw(app), Math.min(next - Date.now(), TIMER_MS_MAX));
}

/** @param {App} app @param {string} name @param {string} scope @param {Channel | null} channel */
async function edit(app, name, scope, channel) {
  if (!byScope.has(scope)) store(app, await app.api.call("GET", pathOf(scope)));
  const [own, ...outer] = chainOf(app, scope, channel);
  const hint = outer.some(isMuted) ? "This stays silent while its guild, category or channel is muted."
    : "A mute stops all notifications. Mentions are still counted.";
  const body = [scope === DIRECT ? null : levelField(own, outer, channel), muteField(own), el("p", { className: "hint" }, hint)];

  dialog(`Notifications for ${name}`, body, "Save", async ({ level, mute }) => {
    const change = { message_notifications: Number(level ?? LEVEL.inherit), ...muteChange(mute) };
    store(app, await app.api.call("PATCH", pathOf(scope), channel ? { channel_overrides: { [channel.id]: change } } : change));
  });
}

/** @param {Setting} own @param {Setting[]} outer @param {Channel | null} channel */
function levelField(own, outer, channel) {
  const dependsOnFollowing = channel?.thread_metadata && levelOf(outer) !== LEVEL.nothing;
  const inherited = dependsOnFollowing ? "all, if you follow it" : LEVEL_LABELS[levelOf(outer)].toLowerCase();
  const options = [...LEVEL_LABELS, `Default (${inherited})`].map((label, level) => new Option(label, `${level}`));

  const box = field("Notify me of", "level", {}, "select", options);
  box.control.value = `${own.message_notifications}`;
  return box;
}

/** @param {Setting} own */
function muteField(own) {
  const timed = Object.entries(MUTE_MINUTES).map(([label, minutes]) => new Option(label, `${minutes}`));
  const box = field("Mute", "mute", {}, "select", [new Option("Off", "off"), ...timed, new Option("Until I turn it off", "on")]);
  if (!isMuted(own)) return box;

  if (own.mute_config) {
    const end = new Date(endOf(own)).toLocaleString(undefined, { dateStyle: "short", timeStyle: "short" });
    box.control.append(new Option(`Until ${end}`, "keep"));
  }
  box.control.value = own.mute_config ? "keep" : "on";
  return box;
}

/** @param {string} choice @returns {Partial<Setting>} */
function muteChange(choice) {
  if (choice === "keep") return {};
  if (choice === "on" || choice === "off") return { muted: choice === "on" };
  return { muted: true, mute_config: { end_time: new Date(Date.now() + Number(choice) * 60_000).toISOString() } };
}
