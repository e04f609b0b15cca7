// The user's permissions, by Discord's rules. They only decide what the page offers: the server checks every request.

/** @import { Json } from "./widgets.js" */
/** @import { Channel, Guild } from "./types.js" */
/** @typedef {keyof typeof BITS} Permission */

const BITS = { invite: 0n, admin: 3n, channels: 4n, guild: 5n, view: 10n, send: 11n, moderate: 13n, webhooks: 29n };

/** @param {string} user @param {Json} guild null in a DM @param {Json} channel null for the guild itself @param {Permission} name */
export function can(user, guild, channel, name) {
  if (!guild) return name === "view" || name === "send";
  if (guild.owner_id === user) return true;
  /** @type {string[]} */
  const roles = guild.members.get(user)?.roles ?? [];
  let bits = [guild.id, ...roles].reduce((all, id) => all | BigInt(guild.roles.get(id)?.permissions ?? 0), 0n);
  if (bits >> BITS.admin & 1n) return true;
  /** @type {Json[]} */
  const overwrites = (channel?.thread_metadata ? guild.channels.get(channel.parent_id) : channel)?.permission_overwrites ?? [];
  for (const ids of [[guild.id], roles, [user]]) {
    const matching = overwrites.filter((overwrite) => ids.includes(overwrite.id));
    for (const { deny } of matching) bits &= ~BigInt(deny);
    for (const { allow } of matching) bits |= BigInt(allow);
  }
  return Boolean(bits >> BITS[name] & 1n);
}

/** Whether a member without roles is shut out. @param {Guild | null} guild @param {Channel} channel */
export const isPrivate = (guild, channel) => !can("", guild, channel, "view");
