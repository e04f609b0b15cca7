// Searches the messages of the open guild.

import { el } from "./dom.js";
import { time } from "./markdown.js";
import { rich } from "./message.js";
import { button, dialog, field, toast } from "./widgets.js";

/** @import { App, Json } from "./widgets.js" */

/** Searching starts this long after the last keystroke. */
const PAUSE_MS = 250;

/** @param {App} app */
export function search(app) {
  const { state, api } = app;
  const guild = state.guildOf(state.open);
  if (!guild) return toast("Direct messages cannot be searched.");
  const words = field("Whole words", "content", { type: "search" });
  const status = el("p", { className: "hint", role: "status" });
  const results = el("div", { id: "results" });
  const row = (/** @type {Json} */ message) => el("article", {},
    el("p", { className: "hint" }, `${state.nameIn(message.channel_id, message.author)} in ${state.label(state.channel(message.channel_id))}, `,
      time(Date.parse(message.timestamp) / 1000, "f"),
      button("Jump", () => { box.close(); app.open(message.channel_id, message.id); })),
    el("div", { className: "text" }, ...rich(app, message, message.content)));
  const find = async (/** @type {number} */ offset) => {
    const content = words.control.value;
    const found = await api.call("GET", `/guilds/${guild.id}/messages/search?${new URLSearchParams({ content, offset: `${offset}` })}`);
    if (content !== words.control.value) return;
    const { messages = [], total_results: total } = found;
    status.textContent = total === undefined ? "Search is not ready. Try again shortly." : `${total} found`;
    const more = button("More", () => find(offset + messages.length));
    results.replaceChildren(...messages.flat().map(row), ...(offset + messages.length < total ? [more] : []));
  };
  let timer = 0;
  words.oninput = () => {
    clearTimeout(timer);
    timer = setTimeout(() => find(0).catch((error) => { status.textContent = error.message; }), PAUSE_MS);
  };
  const box = dialog(`Search ${guild.name}`, [words, status, results]);
}
