// A guild's audit log, newest first, filtered by action and by who acted.

import { describeChange } from "./audit-changes.js";
import { CATEGORY } from "./categories.js";
import { Listing, PAGE, dateOf } from "./listing.js";
import { findMembers, pick, userRow } from "./picker.js";
import { select, tools } from "./settings.js";
import { button } from "./widgets.js";

/** @import { Change } from "./audit-changes.js" */
/** @import { Row } from "./listing.js" */
/** @import { App, Guild, User } from "./types.js" */
/** @typedef {{id: string, name: string}} Named */
/** @typedef {{audit_log_entries: Entry[], users: User[], threads: Named[], webhooks: Named[]}} Page */

/**
 * @typedef {object} Entry
 * @property {string} id
 * @property {number} action_type
 * @property {string | null} user_id
 * @property {string | null} target_id
 * @property {Change[]} [changes]
 * @property {{id?: string, role_name?: string, channel_id?: string, count?: string}} [options]
 * @property {string} [reason]
 */

/** The start of the time in an id, in Unix milliseconds. */
const EPOCH = 1_420_070_400_000;

/** By action type: its name in the filter, and what the user did. @type {Record<number, [string, string]>} */
const ACTIONS = {
  1: ["Guild changed", "changed the guild's settings"],
  10: ["Channel created", "created the {kind} {target}"],
  11: ["Channel changed", "changed the {kind} {target}"],
  12: ["Channel deleted", "deleted the {kind} {target}"],
  13: ["Channel permissions added", "set permissions for {subject} in {target}"],
  14: ["Channel permissions changed", "changed the permissions of {subject} in {target}"],
  15: ["Channel permissions removed", "removed the permissions of {subject} in {target}"],
  20: ["Member kicked", "kicked {target}"],
  22: ["Member banned", "banned {target}"],
  23: ["Member unbanned", "unbanned {target}"],
  24: ["Nickname or timeout changed", "changed the member {target}"],
  25: ["Member's roles changed", "changed the roles of {target}"],
  28: ["Bot added", "added the bot {target}"],
  30: ["Role created", "created the role {target}"],
  31: ["Role changed", "changed the role {target}"],
  32: ["Role deleted", "deleted the role {target}"],
  40: ["Invite created", "created the invite {target}"],
  42: ["Invite revoked", "revoked the invite {target}"],
  50: ["Webhook created", "created the webhook {target}"],
  51: ["Webhook changed", "changed the webhook {target}"],
  52: ["Webhook deleted", "deleted the webhook {target}"],
  72: ["Message deleted", "deleted a message by {target} in {channel}"],
  73: ["Messages deleted in bulk", "deleted {count} messages in {target}"],
  74: ["Message pinned", "pinned a message by {target} in {channel}"],
  75: ["Message unpinned", "unpinned a message by {target} in {channel}"],
  110: ["Thread created", "created the thread {target}"],
  111: ["Thread changed", "changed the thread {target}"],
  112: ["Thread deleted", "deleted the thread {target}"],
};
/** The action types whose changes have a value before and after. */
const UPDATES = [1, 11, 14, 24, 31, 51, 111];
const ANYONE = { id: "", title: "anyone" };

/** @param {App} app @param {Guild} guild */
export function auditLog(app, guild) {
  /** Names that the guild's state may lack, such as those of former members and deleted roles. @type {Map<string, string>} */
  const names = new Map();
  /** @type {[string, string][]} */
  const types = Object.entries(ACTIONS).map(([type, [label]]) => [label, type]);
  const action = select("Action", "action_type", [["All actions", ""], ...types]);
  let user = ANYONE.id;

  /** @type {Listing<Entry>} */
  const list = new Listing({
    async load(last) {
      const filters = Object.entries({ limit: `${PAGE}`, before: last?.id ?? "", user_id: user, action_type: action.control.value });
      /** @type {Page} */
      const page = await app.api.call("GET", `/guilds/${guild.id}/audit-logs?${new URLSearchParams(filters.filter(([, value]) => value))}`);
      learnNames(names, page);
      return page.audit_log_entries;
    },
    row: (entry) => entryRow(guild, names, entry),
    empty: "No such entries in the last 45 days.",
    isPaged: true,
  });

  const find = async (/** @type {string} */ query) => [ANYONE, ...(await findMembers(app, guild, query)).map(userRow)];
  const actor = button(`By ${ANYONE.title}`, () => pick("Show actions by", "Choose", find, ({ id, title }, box) => {
    box.close();
    user = id;
    actor.textContent = `By ${title}`;
    list.restart();
  }));
  action.onchange = () => list.restart();
  return [tools(action, actor), list.node];
}

/** @param {Entry} entry @param {string} key */
function valueIn(entry, key) {
  const change = entry.changes?.find((one) => one.key === key);
  return change?.new_value ?? change?.old_value;
}

/** @param {Map<string, string>} names @param {Page} page */
function learnNames(names, page) {
  for (const { id, username } of page.users) names.set(id, username);
  for (const { id, name } of [...page.threads, ...page.webhooks]) names.set(id, name);
  for (const entry of page.audit_log_entries) {
    const name = valueIn(entry, "name");
    if (name && entry.target_id && !names.has(entry.target_id)) names.set(entry.target_id, `${name}`);
  }
}

/** @param {Guild} guild @param {Map<string, string>} names @param {Entry} entry @returns {Row} */
function entryRow(guild, names, entry) {
  const { action_type: type, options = {}, changes = [] } = entry;
  const target = entry.target_id ?? "";
  const nameOf = (id = "") => (guild.channels.get(id) ?? guild.roles.get(id))?.name ?? names.get(id) ?? guild.members.get(id)?.user.username ?? `[${id}]`;

  /** @type {Record<string, string | undefined>} */
  const parts = {
    kind: (valueIn(entry, "type") ?? guild.channels.get(target)?.type) === CATEGORY ? "category" : "channel",
    target: `${valueIn(entry, "name") ?? valueIn(entry, "code") ?? nameOf(target)}`,
    subject: options.role_name ?? nameOf(options.id),
    channel: nameOf(options.channel_id),
    count: options.count,
  };
  const sentence = (ACTIONS[type]?.[1] ?? `took action ${type} on {target}`).replace(/\{(\w+)\}/g, (_, /** @type {string} */ key) => parts[key] ?? "");

  return {
    id: entry.id,
    title: `${entry.user_id ? nameOf(entry.user_id) : "The server"} ${sentence}`,
    details: [
      dateOf(Number(BigInt(entry.id) >> 22n) + EPOCH),
      ...changes.flatMap((change) => describeChange(change, UPDATES.includes(type), nameOf)),
      entry.reason && `Reason: ${entry.reason}`,
    ],
  };
}
