// A form's list of the people who share a guild with the user, with a search field and a checkbox for each.

import { arrange, el, nameOf, write } from "./dom.js";
import { fold } from "./hits.js";
import { lacksMembers, loadMembers } from "./mentions.js";
import { field, toast } from "./widgets.js";

/** @import { App, User } from "./types.js" */

const LISTED_MAX = 50;
/** The pause in typing after which the server is asked for offline members. */
const PAUSE_MS = 250;

export class PeoplePicker {
  #app;
  #excluded;
  #search = field("Find people", "query", { type: "search" });
  #list = el("div", { className: "people-picker", role: "group", ariaLabel: "People" });
  #note = el("p", { className: "hint", role: "status" });
  #timer = 0;
  /** By user id. @type {Map<string, ReturnType<typeof field>>} */
  #rows = new Map();

  /** @param {App} app @param {User[]} excluded */
  constructor(app, excluded) {
    this.#app = app;
    this.#excluded = new Set(excluded.map((user) => user.id));
    this.nodes = [this.#search, this.#list, this.#note];

    // Enter after a name would submit the form without that person.
    this.#search.onkeydown = (event) => {
      if (event.key !== "Enter") return;
      event.preventDefault();
      this.#list.querySelector("input")?.focus();
    };
    this.#search.oninput = () => {
      this.#draw();
      clearTimeout(this.#timer);
      this.#timer = setTimeout(() => this.#load().catch(toast), PAUSE_MS);
    };
    this.#draw();
  }

  /** The ids of those who are ticked. */
  chosen() {
    return [...this.#rows].filter(([, row]) => row.control.checked).map(([id]) => id);
  }

  #query() {
    return this.#search.control.value.trim().replace(/^@/, "");
  }

  async #load() {
    const query = this.#query();
    if (!query) return;
    for (const guild of this.#app.state.guilds.values()) if (lacksMembers(guild)) await loadMembers(this.#app, guild, query, LISTED_MAX);
    this.#draw();
  }

  #matches() {
    const query = fold(this.#query());
    /** @type {Map<string, User>} */
    const found = new Map();
    for (const guild of this.#app.state.guilds.values()) {
      for (const { user, nick } of guild.members.values()) {
        const isMatch = fold(`${user.username} ${nameOf(user)} ${nick ?? ""}`).includes(query);
        if (isMatch && !user.bot && !this.#excluded.has(user.id)) found.set(user.id, user);
      }
    }
    return [...found.values()].sort((a, b) => nameOf(a).localeCompare(nameOf(b)));
  }

  /** Those who are ticked stay in the list, whatever is searched. */
  #draw() {
    const matches = this.#matches();
    const ticked = [...this.#rows.values()].filter((row) => row.control.checked);
    arrange(this.#list, [...new Set([...matches.slice(0, LISTED_MAX).map((user) => this.#row(user)), ...ticked])]);

    const isPartial = matches.length > LISTED_MAX || [...this.#app.state.guilds.values()].some(lacksMembers);
    const hint = isPartial ? "Type a name to find others." : "";
    write(this.#note, matches.length > 0 ? hint : "No one was found in your guilds.");
  }

  /** @param {User} user */
  #row(user) {
    const label = user.global_name ? `${user.global_name} (@${user.username})` : `@${user.username}`;
    const row = this.#rows.get(user.id) ?? field(label, "person", { type: "checkbox", value: user.id });
    this.#rows.set(user.id, row);
    return row;
  }
}
