// Creates, lists and revokes a guild's invites.

import { Listing, change, dateOf, fullName, rowMenu } from "./listing.js";
import { isPrivate } from "./permissions.js";
import { hint, select, tools } from "./settings.js";
import { button, confirmLoss, dialog, field, showLink } from "./widgets.js";

/** @import { Row } from "./listing.js" */
/** @import { App, Guild, State, User } from "./types.js" */
/** @typedef {{code: string, inviter: User, uses: number, max_uses: number, expires_at: string | null}} Invite */

/** In seconds. @type {[string, number][]} */
const AGES = [["7 days", 604_800], ["1 day", 86_400], ["1 hour", 3600], ["Never", 0]];

/** The channel that the user's invites lead to: if possible, one that a new member can see. @param {State} state @param {Guild} guild */
export function inviteChannel(state, guild) {
  const channels = state.textChannels(guild).filter((channel) => state.can(channel, "invite"));
  return channels.find((channel) => !isPrivate(guild, channel)) ?? channels.at(0);
}

/** @param {Invite} invite */
const show = ({ code }) => showLink("Invite link", "Send this link", `${location.origin}/invite/${code}`);

/** @param {App} app @param {Guild} guild */
export function invitePeople(app, guild) {
  const uses = field("Maximum uses (0 for no limit)", "uses", { type: "number", min: 0, max: 100, value: 0 });
  dialog(`Invite people to ${guild.name}`, [select("Expires after", "age", AGES), uses], "Create link", async (values) => {
    const channel = inviteChannel(app.state, guild);
    if (!channel) throw new Error("There is no channel that you may invite people to.");
    show(await change(app, "POST", `/channels/${channel.id}/invites`, { max_age: Number(values.age), max_uses: Number(values.uses), unique: true }));
  });
}

/** @param {App} app @param {Guild} guild */
export function inviteList(app, guild) {
  /** @type {Listing<Invite>} */
  const list = new Listing({
    load: () => app.api.call("GET", `/guilds/${guild.id}/invites`),
    row: (invite) => inviteRow(app, invite),
    empty: "No active invites.",
  });
  return [tools(hint("Anyone with one of these links can join."), button("Create an invite", () => invitePeople(app, guild), "primary")), list.node];
}

/** @param {App} app @param {Invite} invite @returns {Row} */
function inviteRow(app, invite) {
  const { code, inviter, uses, max_uses: max, expires_at: end } = invite;
  const revoke = () => confirmLoss(`Revoke ${code}?`, "The link stops working. Those who joined with it stay.", "Revoke",
    () => change(app, "DELETE", `/invites/${code}`));
  return {
    id: code,
    title: code,
    details: [`By ${fullName(inviter)}`, `Uses: ${uses}${max ? ` of ${max}` : ""} · ${end ? `Expires ${dateOf(end)}` : "Never expires"}`],
    button: rowMenu(code, [{ label: "Show link", action: () => show(invite) }, { label: "Revoke", action: revoke, isDestructive: true }]),
  };
}
