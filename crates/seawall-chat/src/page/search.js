// Searches the messages of the open guild, in the panel.

import { el } from "./dom.js";
import { markHits } from "./hits.js";
import { showPanel } from "./panel.js";
import { preview } from "./preview.js";
import { button, field, headerButton, messageOf, toast } from "./widgets.js";

/** @import { App, Message } from "./types.js" */

/** Searching starts this long after the last keystroke. */
const PAUSE_MS = 250;
const MAGNIFIER = "M3.5 10a6.5 6.5 0 1 0 13 0a6.5 6.5 0 1 0-13 0M15 15l6 6";

/** @param {App} app */
export function install(app) {
  const search = new Search(app);
  headerButton("search", "Search", MAGNIFIER, () => search.show());
}

/** The words are kept while the panel is closed, as it is on a phone after each jump. */
class Search {
  #app;
  #guild = "";
  #words = field("Whole words", "content", { type: "search", dir: "auto" });
  #status = el("p", { className: "hint", role: "status" });
  #results = el("div", { id: "results" });
  /** Counts requests, so that a late response is dropped. */
  #requests = 0;
  #searched = "";
  #timer = 0;

  /** @param {App} app */
  constructor(app) {
    this.#app = app;
    this.#words.oninput = () => {
      clearTimeout(this.#timer);
      // Searching for the same words again would replace the results under the pointer.
      if (this.#words.control.value.trim() === this.#searched) return;
      this.#timer = setTimeout(() => this.#find(0), PAUSE_MS);
    };
    this.#words.onkeydown = ({ key }) => { if (key === "Enter") this.#find(0); };
  }

  show() {
    const guild = this.#app.state.guildOf(this.#app.state.open);
    if (!guild) return toast("Direct messages cannot be searched.");
    this.#guild = guild.id;
    showPanel(`Search ${guild.name}`, [this.#words, this.#status, this.#results]);
    this.#words.control.focus();
    this.#words.control.select();
    return this.#find(0);
  }

  /** @param {number} offset */
  async #find(offset) {
    clearTimeout(this.#timer);
    const request = ++this.#requests;
    const content = this.#words.control.value.trim();
    this.#searched = content;
    if (offset === 0) this.#results.replaceChildren();
    this.#status.textContent = content && "Searching…";
    if (!content) return;

    try {
      const query = new URLSearchParams({ content, offset: `${offset}` });
      /** @type {{messages?: Message[][], total_results?: number}} */
      const { messages = [], total_results: total } = await this.#app.api.call("GET", `/guilds/${this.#guild}/messages/search?${query}`);
      if (request !== this.#requests) return;
      this.#status.textContent = total === undefined ? "Search is not ready. Try again shortly." : `${total} found`;

      const next = offset + messages.length;
      this.#results.querySelector(".more")?.remove();
      this.#results.append(...messages.flat().map((message) => this.#row(message, content)));
      if (next > offset && next < (total ?? 0)) this.#results.append(button("More", () => this.#find(next), "quiet more"));
    } catch (error) {
      if (request === this.#requests) this.#status.textContent = messageOf(error);
    }
  }

  /** @param {Message} message @param {string} words */
  #row(message, words) {
    const row = preview(this.#app, message);
    row.querySelectorAll(".text").forEach((text) => markHits(text, words));
    return row;
  }
}
