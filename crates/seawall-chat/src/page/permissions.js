// Permissions and the role hierarchy, by Discord's rules. They only decide what the page offers: the server checks every request.

import { byId } from "./dom.js";

/** @import { Channel, Guild, Member, Role } from "./types.js" */
/** @typedef {keyof typeof PERMISSIONS} Permission */
/** @typedef {Pick<Role, "id" | "position">} Rank */

/** Those that a channel's overwrites can change. */
const IN_CHANNELS = {
  view: { bit: 10n, label: "View channels" },
  history: { bit: 16n, label: "Read message history" },
  send: { bit: 11n, label: "Send messages" },
  sendInThreads: { bit: 38n, label: "Send messages in threads" },
  createThreads: { bit: 35n, label: "Create threads" },
  attach: { bit: 15n, label: "Attach files" },
  embed: { bit: 14n, label: "Embed links" },
  react: { bit: 6n, label: "Add reactions" },
  commands: { bit: 31n, label: "Use bots' commands" },
  mentionEveryone: { bit: 17n, label: "Mention @everyone and all roles" },
  invite: { bit: 0n, label: "Create invites" },
  pin: { bit: 51n, label: "Pin messages" },
  bypassSlowMode: { bit: 52n, label: "Bypass slow mode" },
  moderate: { bit: 13n, label: "Manage messages" },
  threads: { bit: 34n, label: "Manage threads" },
  channels: { bit: 4n, label: "Manage channels" },
  webhooks: { bit: 29n, label: "Manage webhooks" },
  roles: { bit: 28n, label: "Manage roles and permissions" },
};

const PERMISSIONS = {
  ...IN_CHANNELS,
  nickname: { bit: 26n, label: "Change own nickname" },
  nicknames: { bit: 27n, label: "Manage nicknames" },
  timeout: { bit: 40n, label: "Time out members" },
  kick: { bit: 1n, label: "Kick members" },
  ban: { bit: 2n, label: "Ban members" },
  audit: { bit: 7n, label: "View the audit log" },
  guild: { bit: 5n, label: "Manage the guild" },
  admin: { bit: 3n, label: "Administrator (everything, in private channels too)" },
};

export const ALL_PERMISSIONS = /** @type {Permission[]} */ (Object.keys(PERMISSIONS));
export const CHANNEL_PERMISSIONS = /** @type {Permission[]} */ (Object.keys(IN_CHANNELS));

/** @param {Permission} name */
export const maskOf = (name) => 1n << PERMISSIONS[name].bit;

/** @param {Permission} name */
export const labelOf = (name) => PERMISSIONS[name].label;

/** @param {string | bigint} bits @param {Permission} name */
export const has = (bits, name) => (BigInt(bits) & maskOf(name)) !== 0n;

/** @param {string} bits @param {Permission} name @param {boolean} isSet */
export const withBit = (bits, name, isSet) => String(isSet ? BigInt(bits) | maskOf(name) : BigInt(bits) & ~maskOf(name));

/** @param {string | bigint} bits */
export const labelsOf = (bits) => ALL_PERMISSIONS.filter((name) => has(bits, name)).map(labelOf).join(", ");

/**
 * @param {string} user @param {Guild | null | undefined} guild none in a DM
 * @param {Channel | null} channel null for the guild itself @param {Permission} name
 */
export function can(user, guild, channel, name) {
  if (!guild) return name === "view" || name === "send" || name === "pin";
  if (guild.owner_id === user) return true;

  const member = guild.members.get(user);
  const roles = member?.roles ?? [];
  let bits = [guild.id, ...roles].reduce((all, id) => all | BigInt(guild.roles.get(id)?.permissions ?? 0), 0n);
  if (has(bits, "admin")) return true;
  if (name !== "view" && name !== "history" && timeoutEnd(member)) return false;

  const overwrites = (channel?.thread_metadata ? guild.channels.get(channel.parent_id ?? "") : channel)?.permission_overwrites ?? [];
  for (const ids of [[guild.id], roles, [user]]) {
    const matching = overwrites.filter((overwrite) => ids.includes(overwrite.id));
    for (const { deny } of matching) bits &= ~BigInt(deny);
    for (const { allow } of matching) bits |= BigInt(allow);
  }
  if (channel && !has(bits, "view")) return false;
  return has(bits, name === "send" && channel?.thread_metadata ? "sendInThreads" : name);
}

/** Whether a member without roles is shut out. @param {Guild | null} guild @param {Channel} channel */
export const isPrivate = (guild, channel) => !can("", guild, channel, "view");

/** The end of a timeout that is still running. @param {Member | undefined} member */
export function timeoutEnd(member) {
  const end = member?.communication_disabled_until;
  return end && Date.parse(end) > Date.now() ? end : null;
}

/** Sorts the highest role first. At the same position, that is the older one. @param {Rank} a @param {Rank} b */
export const byRank = (a, b) => b.position - a.position || byId(a.id, b.id);

/** @param {string} user @param {Guild} guild @returns {Rank} */
export function rankOf(user, guild) {
  if (guild.owner_id === user) return { id: guild.id, position: Number.MAX_SAFE_INTEGER };
  const roles = guild.members.get(user)?.roles.flatMap((id) => guild.roles.get(id) ?? []);
  return roles?.sort(byRank)[0] ?? { id: guild.id, position: 0 };
}

/** @param {string} user @param {Guild} guild @param {Rank} rank */
export const outranks = (user, guild, rank) => byRank(rankOf(user, guild), rank) < 0;
