// The incoming webhooks of a guild or a channel.

import { Listing, change, fullName, rowMenu } from "./listing.js";
import { hint, nameField, select, tools } from "./settings.js";
import { button, confirmLoss, dialog, showLink } from "./widgets.js";

/** @import { Row } from "./listing.js" */
/** @import { App, Channel, Guild, User } from "./types.js" */
/** @typedef {{id: string, name: string, token: string, channel_id: string, user?: User}} Webhook */

const NAME_MAX = 80;

/** @param {App} app @param {Guild} guild @param {Channel} [channel] */
export function webhookList(app, guild, channel) {
  /** @type {Listing<Webhook>} */
  const list = new Listing({
    load: () => app.api.call("GET", channel ? `/channels/${channel.id}/webhooks` : `/guilds/${guild.id}/webhooks`),
    row: (webhook) => webhookRow(app, guild, webhook),
    empty: "No webhooks.",
  });
  const create = () => dialog("Create a webhook", [nameField("", NAME_MAX), channel ? null : channelField(app, guild)], "Create", async (values) => {
    show(await change(app, "POST", `/channels/${channel?.id ?? values.channel_id}/webhooks`, { name: values.name }));
  });
  return [tools(hint("A webhook is a link with which another program posts in a channel."), button("Create a webhook", create, "primary")), list.node];
}

/** @param {App} app @param {Guild} guild @param {string} [chosen] */
function channelField({ state }, guild, chosen) {
  const channels = state.textChannels(guild).filter((channel) => state.can(channel, "webhooks"));
  const choice = select("Channel", "channel_id", channels.map((channel) => [state.label(channel), channel.id]), chosen);
  choice.control.required = true;
  return choice;
}

/** @param {Webhook} webhook */
function show({ id, name, token }) {
  const box = showLink(`Webhook ${name}`, "Anyone with this link can post", `${location.origin}/api/webhooks/${id}/${token}`);
  box.querySelector(".error")?.before(hint("Append /slack for a program that writes to Slack, or /github for GitHub."));
}

/** @param {App} app @param {Guild} guild @param {Webhook} webhook @returns {Row} */
function webhookRow(app, guild, webhook) {
  const { id, name, user, channel_id: channel } = webhook;
  const edit = () => dialog(`Edit ${name}`, [nameField(name, NAME_MAX), channelField(app, guild, channel)], "Save",
    (values) => change(app, "PATCH", `/webhooks/${id}`, values));
  const remove = () => confirmLoss(`Delete the webhook ${name}?`, "Its link stops working. Its messages stay.", "Delete",
    () => change(app, "DELETE", `/webhooks/${id}`));
  return {
    id,
    title: name,
    details: [`Posts in #${guild.channels.get(channel)?.name ?? channel}`, user ? `Created by ${fullName(user)}` : "Its creator is not a member"],
    button: rowMenu(name, [
      { label: "Show link", action: () => show(webhook) },
      { label: "Edit", action: edit },
      { label: "Delete", action: remove, isDestructive: true },
    ]),
  };
}
