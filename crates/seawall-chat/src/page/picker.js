// Finds members, and lets the user choose from a list that is too long for a select.

import { Listing, PAGE, fullName } from "./listing.js";
import { listDialog, tools } from "./settings.js";

/** @import { Row } from "./listing.js" */
/** @import { App, Guild, Member } from "./types.js" */

/**
 * A page of members, or the first whose name starts with `query`. Keeps the offline ones that a large guild's state lacks.
 * @param {App} app @param {Guild} guild @param {string} query @param {Member} [last]
 */
export async function findMembers(app, guild, query, last) {
  // A search has no cursor, so one request reads the API's largest page.
  if (query && last) return [];
  const suffix = query ? `/search?limit=1000&query=${encodeURIComponent(query)}` : `?limit=${PAGE}&after=${last?.user.id ?? 0}`;

  /** @type {Member[]} */
  const members = await app.api.call("GET", `/guilds/${guild.id}/members${suffix}`);
  for (const member of members) if (!guild.members.has(member.user.id)) guild.members.set(member.user.id, member);
  return members;
}

/** @param {App} app @param {Guild} guild @param {string} id @returns {Promise<Member | undefined>} */
export async function findMember(app, guild, id) {
  if (!guild.members.has(id)) {
    // Unlike the route for one member, this does not fail for a user who has left.
    /** @type {Member[]} */
    const [next] = await app.api.call("GET", `/guilds/${guild.id}/members?limit=1&after=${BigInt(id) - 1n}`);
    if (next?.user.id === id) guild.members.set(id, next);
  }
  return guild.members.get(id);
}

/** @param {Pick<Member, "user" | "nick">} member @returns {Row} */
export const userRow = ({ user, nick }) => ({ id: user.id, title: fullName(user, nick), badges: [user.bot && "bot"] });

/**
 * @param {string} title @param {string} verb @param {(query: string) => Promise<Row[]>} find
 * @param {(row: Row, box: HTMLDialogElement) => unknown} choose closes the dialog if one choice is enough
 */
export function pick(title, verb, find, choose) {
  /** @type {Listing<Row>} */
  const list = new Listing({
    load: (_, query) => find(query),
    row: (row) => ({ button: { label: verb, action: () => choose(row, box) }, ...row }),
    empty: "No matches. Type the start of a name.",
  });
  const box = listDialog(title, [tools(list.searchField("Search for more by name")), list.node]);
  box.classList.remove("wide");
}
