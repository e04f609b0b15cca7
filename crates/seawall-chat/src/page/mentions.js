// Converts between the readable names in the field for writing and Discord's mentions by id.

import { nameOf } from "./dom.js";
import { SHORT_CODES, expand } from "./emoji.js";

/** @import { App, Guild, Member, State } from "./types.js" */
/** @typedef {{name: string, hint?: string, tag?: string}} Mentionable */

/** Code and addresses, in which nothing is a mention. */
const LITERAL = "```[^]*?```|`[^`]*`|https?://\\S+";
const START = "(?<![\\p{L}\\p{N}<\\\\])";
const USERNAME = new RegExp(`${LITERAL}|${START}@([\\p{L}\\p{N}_.-]*[\\p{L}\\p{N}_])`, "gu");
const EMOJI = new RegExp(`${LITERAL}|${SHORT_CODES.source}`, "g");
/** Unknown names in one message; each takes a request. */
const LOOKUPS_MAX = 50;
/** The API's largest page. It searches by prefix, so the exact name may be one of many. */
const MEMBERS_MAX = 1_000;

/** @param {State} state @param {string} channel @returns {Mentionable[]} */
export function mentionable(state, channel) {
  const guild = state.guildOf(channel);
  const users = state.usersIn(channel).map((user) => ({ name: `@${user.username}`, hint: nameOf(user), tag: `<@${user.id}>` }));
  if (!guild) return users;

  const roles = [...guild.roles.values()].filter((role) => role.id !== guild.id);
  return [
    ...users,
    ...roles.map(({ id, name }) => ({ name: `@${name}`, hint: "role", tag: `<@&${id}>` })),
    ...state.textChannels(guild).map(({ id, name }) => ({ name: `#${name}`, tag: `<#${id}>` })),
    { name: "@everyone" },
    { name: "@here" },
  ];
}

/** Replaces known names by ids. The longest name wins. @param {State} state @param {string} channel @param {string} text */
export function encode(state, channel, text) {
  if (!/[@#]/.test(text)) return text;
  const entries = mentionable(state, channel).sort((a, b) => b.name.length - a.name.length);
  const tags = new Map([...entries].reverse().map(({ name, tag }) => [name.toLowerCase(), tag]));
  const names = entries.map(({ name }) => name.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")).join("|");
  const pattern = new RegExp(`${LITERAL}|${START}(${names})(?![\\p{L}\\p{N}_-])`, "giu");
  return text.replace(pattern, (whole, /** @type {string | undefined} */ name) => tags.get(name?.toLowerCase() ?? "") ?? whole);
}

/** Replaces ids by names, where that can be undone. @param {State} state @param {string} channel @param {string} content */
export function decode(state, channel, content) {
  const names = new Map(mentionable(state, channel).map(({ name, tag }) => [tag, name]));
  const text = content.replace(/<[@#]&?\d+>/g, (tag) => names.get(tag) ?? tag);
  return encode(state, channel, text) === content ? text : content;
}

/** The gateway leaves out a large guild's offline members. @param {Guild} guild */
export const lacksMembers = (guild) => guild.members.size < guild.count;

/** Adds the members whose name starts with `query`. @param {App} app @param {Guild} guild @param {string} query */
export async function loadMembers(app, guild, query, limit = MEMBERS_MAX) {
  /** @type {Member[]} */
  const found = await app.api.call("GET", `/guilds/${guild.id}/members/search?${new URLSearchParams({ query, limit: `${limit}` })}`);
  for (const member of found) if (!guild.members.has(member.user.id)) guild.members.set(member.user.id, member);
}

/**
 * Like `encode`, after asking the server for unknown names. Also replaces short codes by emoji.
 * @param {App} app @param {string} channel @param {string} text
 */
export async function resolveMentions(app, channel, text) {
  const guild = app.state.guildOf(channel);
  if (guild && lacksMembers(guild)) {
    const known = new Set(mentionable(app.state, channel).map(({ name }) => name.toLowerCase()));
    const written = [...text.toLowerCase().matchAll(USERNAME)].map((found) => found[1]);
    const unknown = new Set(written.filter((name) => name && !known.has(`@${name}`)));
    if (unknown.size > LOOKUPS_MAX) throw new Error(`A message can name up to ${LOOKUPS_MAX} offline members.`);
    for (const name of unknown) await loadMembers(app, guild, name);
  }
  return encode(app.state, channel, text).replace(EMOJI, (found) => found.startsWith(":") ? expand(found) : found);
}
