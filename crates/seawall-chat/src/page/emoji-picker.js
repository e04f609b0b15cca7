// Picks a reaction: a menu of common emoji, and a search among all.

import { el } from "./dom.js";
import { findEmoji } from "./emoji.js";
import { showMenu } from "./menus.js";
import { button, dialog, field } from "./widgets.js";

/** @typedef {(emoji: string) => unknown} Choose */

const COMMON = "👍 👎 ❤️ 😂 🎉 👀 ✅ ❌ 🙏 🔥 😀 😊 😍 🤔 😮 😢 😡 😅 👏 🙌 💪 👋 🚀 💯 ⭐ 💡 ⚠️ ❓ ☕ 🐛".split(" ");
const SHOWN_MAX = 120;

/** @param {Choose} choose */
export function pickEmoji(choose) {
  const common = COMMON.map((emoji) => ({ label: emoji, action: () => choose(emoji) }));
  showMenu("Add a reaction", [...common, { label: "Search all emoji", action: () => search(choose) }], "emoji");
}

/** @param {Choose} choose */
function search(choose) {
  const query = field("Name", "query", { placeholder: "anchor", autocapitalize: "off" });
  const results = el("div", { className: "emoji results" });
  const count = el("p", { className: "hint", role: "status" }, "Type a name. Enter picks the first match.");
  const box = dialog("Search all emoji", [query, count, results]);

  query.control.oninput = () => {
    const found = findEmoji(query.control.value.trim().toLowerCase().replaceAll(":", "").replaceAll(" ", "_"));
    count.textContent = `${found.length} found`;
    results.replaceChildren(...found.slice(0, SHOWN_MAX).map(({ emoji, code }) => button(emoji, async () => {
      await choose(emoji);
      box.close();
    }, "", `:${code}:`)));
  };
  box.onsubmit = () => results.querySelector("button")?.click();
}
