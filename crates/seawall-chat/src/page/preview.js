// A message outside its channel, such as a search result.

import { el } from "./dom.js";
import { time } from "./markdown.js";
import { rich } from "./message.js";
import { button } from "./widgets.js";

/** @import { App, Embed, Message } from "./types.js" */

/** @param {App} app @param {Message} message @param {(Node | null)[]} actions shown beside Jump */
export function preview(app, message, ...actions) {
  const { state } = app;
  const channel = message.channel_id;
  const source = el("p", { className: "hint" },
    el("bdi", { className: "author" }, state.nameIn(channel, message.author)),
    " in ", el("bdi", {}, state.label(state.channel(channel))), ", ", time(Date.parse(message.timestamp) / 1000, "s"));
  const jump = button("Jump", () => app.open(channel, message.id), "quiet jump");

  const texts = [message.content, ...message.embeds.flatMap(embedTexts)].filter(Boolean);
  return el("article", { className: "preview" },
    el("div", { className: "source" }, source, jump, ...actions),
    ...texts.map((text) => el("div", { className: "text", dir: "auto" }, ...rich(app, message, text))),
    ...message.attachments.map((file) => el("p", { className: "text file" }, file.filename)));
}

/** @param {Embed} embed */
function embedTexts({ title, description, fields }) {
  return [title ?? "", description ?? "", ...(fields ?? []).map(({ name, value }) => `${name}: ${value}`)];
}
