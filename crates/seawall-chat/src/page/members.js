// A guild's members and bans: nicknames, timeouts, kicks, and handing the guild over.

import { Listing, PAGE, change, dateOf, fullName, rowMenu } from "./listing.js";
import { addMenuItems, openMenu } from "./menus.js";
import { byRank, can, outranks, rankOf, timeoutEnd } from "./permissions.js";
import { findMember, findMembers, userRow } from "./picker.js";
import { assignRoles } from "./roles.js";
import { atMost, hint, reasonField, select, tools } from "./settings.js";
import { confirmLoss, dialog, field } from "./widgets.js";

/** @import { Row } from "./listing.js" */
/** @import { Items } from "./menus.js" */
/** @import { Permission } from "./permissions.js" */
/** @import { App, Guild, Member, User } from "./types.js" */

/** In seconds. @type {[string, number][]} */
const TIMEOUTS = [["1 minute", 60], ["5 minutes", 300], ["10 minutes", 600], ["1 hour", 3600], ["1 day", 86_400], ["1 week", 604_800]];
/** In seconds. @type {[string, number][]} */
const PURGES = [["None", 0], ["Of the last hour", 3600], ["Of the last day", 86_400], ["Of the last week", 604_800]];

/** @param {Guild} guild @param {User} user */
const pathOf = (guild, user) => `/guilds/${guild.id}/members/${user.id}`;

/** @param {App} app */
export function install(app) {
  addMenuItems("member", ({ user, guild }) => guild ? memberItems(app, guild, user, guild.members.get(user.id)) : []);

  // The only way to an author who has left, and who can still be banned.
  addMenuItems("message", (message) => {
    const guild = app.state.guildOf(message.channel_id);
    if (!guild || ("webhook_id" in message && message.webhook_id)) return [];
    const action = async () => {
      const user = (await findMember(app, guild, message.author.id))?.user ?? message.author;
      openMenu("member", `@${user.username}`, { user, guild });
    };
    return [{ label: "Author", action }];
  });
}

/** @param {App} app @param {Guild} guild @param {User} user @param {Member | undefined} member @returns {Items} */
function memberItems(app, guild, user, member) {
  const me = app.state.me.id;
  const may = (/** @type {Permission} */ name) => can(me, guild, null, name);
  const isAbove = outranks(me, guild, rankOf(user.id, guild));
  const banItem = isAbove && may("ban") && { label: "Ban", action: () => ban(app, guild, user), isDestructive: true };
  if (!member) return [banItem];

  const canRename = user.id === me ? may("nickname") || may("nicknames") : isAbove && may("nicknames");
  const timeoutItem = timeoutEnd(member)
    ? { label: "End timeout", action: () => change(app, "PATCH", pathOf(guild, user), { communication_disabled_until: null }) }
    : !can(user.id, guild, null, "admin") && { label: "Time out", action: () => timeOut(app, guild, user), isDestructive: true };
  return [
    may("roles") && { label: "Roles", action: () => assignRoles(app, guild, user) },
    canRename && { label: "Change nickname", action: () => rename(app, guild, member) },
    isAbove && may("timeout") && timeoutItem,
    isAbove && may("kick") && { label: "Kick", action: () => kick(app, guild, user), isDestructive: true },
    banItem,
    isAbove && guild.owner_id === me && !user.bot && { label: "Transfer ownership", action: () => transfer(app, guild, user), isDestructive: true },
  ];
}

/** @param {App} app @param {Guild} guild @param {Member} member */
function rename(app, guild, { user, nick }) {
  dialog(`Nickname of ${user.username}`, [field(`Shown in ${guild.name}; empty for none`, "nick", { value: nick ?? "", ...atMost(32) })], "Save",
    (values) => change(app, "PATCH", pathOf(guild, user), values));
}

/** @param {App} app @param {Guild} guild @param {User} user */
function timeOut(app, guild, user) {
  const body = ["They can read, but not write or react.", select("Duration", "seconds", TIMEOUTS, "3600"), reasonField()];
  confirmLoss(`Time out ${fullName(user)}?`, body, "Time out", ({ seconds, reason }) => {
    const end = new Date(Date.now() + Number(seconds) * 1000);
    return change(app, "PATCH", pathOf(guild, user), { communication_disabled_until: end.toISOString() }, reason);
  });
}

/** @param {App} app @param {Guild} guild @param {User} user */
function kick(app, guild, user) {
  const warning = "They lose their roles and private channels, and can return with an invite. Their messages stay.";
  confirmLoss(`Kick ${fullName(user)}?`, [warning, reasonField()], "Kick", ({ reason }) => change(app, "DELETE", pathOf(guild, user), undefined, reason));
}

/** @param {App} app @param {Guild} guild @param {User} user */
function ban(app, guild, user) {
  const body = [
    `This account cannot return to ${guild.name} until the ban is revoked.`,
    select("Delete their messages (up to 400)", "seconds", PURGES),
    reasonField(),
    hint("Bots that they added, and any webhook or other member's invite whose link they kept, still work."),
  ];
  confirmLoss(`Ban ${fullName(user)}?`, body, "Ban",
    ({ seconds, reason }) => change(app, "PUT", `/guilds/${guild.id}/bans/${user.id}`, { delete_message_seconds: Number(seconds) }, reason));
}

/** @param {App} app @param {Guild} guild @param {User} user */
function transfer(app, guild, user) {
  confirmLoss(`Give ${guild.name} to ${fullName(user)}?`, "You keep only the permissions of your roles, and cannot take the guild back.", "Transfer",
    () => change(app, "PATCH", `/guilds/${guild.id}`, { owner_id: user.id }));
}

/** @param {App} app @param {Guild} guild */
export function memberList(app, guild) {
  /** @type {Listing<Member>} */
  const list = new Listing({
    load: (last, query) => findMembers(app, guild, query, last),
    row: (member) => memberRow(app, guild, member),
    empty: "No member's name starts with that.",
    isPaged: true,
  });
  return [tools(list.searchField("Search members")), list.node];
}

/** @param {App} app @param {Guild} guild @param {Member & {joined_at?: string}} member @returns {Row} */
function memberRow(app, guild, member) {
  const { user, joined_at: joined } = member;
  const roles = member.roles.flatMap((id) => guild.roles.get(id) ?? []).sort(byRank).map(({ name }) => name).join(", ");
  const end = timeoutEnd(member);
  return {
    ...userRow(member),
    badges: [user.bot && "bot", user.id === guild.owner_id && "owner"],
    details: [roles && `Roles: ${roles}`, joined && `Joined ${dateOf(joined)}`, end && `Timed out until ${dateOf(end)}`],
    button: rowMenu(`@${user.username}`, memberItems(app, guild, user, member)),
  };
}

/** @param {App} app @param {Guild} guild */
export function banList(app, guild) {
  const path = `/guilds/${guild.id}/bans`;
  const unban = (/** @type {User} */ user) => dialog(`Unban ${fullName(user)}?`, ["They can then return with an invite.", reasonField()], "Unban",
    ({ reason }) => change(app, "DELETE", `${path}/${user.id}`, undefined, reason));

  /** @type {Listing<{user: User, reason: string | null}>} */
  const list = new Listing({
    load: (last) => app.api.call("GET", `${path}?limit=${PAGE}&after=${last?.user.id ?? 0}`),
    row: ({ user, reason }) => ({ ...userRow({ user }), details: [reason], button: { label: "Unban", action: () => unban(user) } }),
    empty: "No one is banned.",
    isPaged: true,
  });
  return [list.node];
}
