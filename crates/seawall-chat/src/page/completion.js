// Suggests people and roles after @, channels after # and commands after /. The field holds readable names, which
// become Discord's ids when the message is sent.

import { $, el, nameOf } from "./dom.js";
import { toast } from "./widgets.js";

/** @import { App, Json } from "./widgets.js" */
/** @typedef {{name: string, hint?: string, tag?: string, command?: Json}} Entry */

const SHOWN_MAX = 8;
/** Code and addresses, in which nothing is a mention. */
const LITERAL = "```[^]*?```|`[^`]*`|https?://\\S+";

export class Completion {
  #app;
  #text;
  /** @type {Entry[]} */
  #shown = [];
  /** @type {Entry[] | null} */
  #commands = null;
  #selected = 0;
  #start = 0;

  /** @param {App} app @param {HTMLTextAreaElement} text */
  constructor(app, text) {
    this.#app = app;
    this.#text = text;
  }

  reset() {
    this.#commands = null;
  }

  /** @returns {Entry[]} */
  #mentionable() {
    const { state } = this.#app;
    const guild = state.guildOf(state.open);
    const users = state.usersIn(state.open).map((/** @type {Json} */ user) =>
      ({ name: `@${user.username}`, hint: nameOf(user), tag: `<@${user.id}>` }));
    if (!guild) return users;
    const roles = [...guild.roles.values()].filter((role) => role.id !== guild.id);
    return [...users, ...roles.map((role) => ({ name: `@${role.name}`, hint: "role", tag: `<@&${role.id}>` })),
      ...state.textChannels(guild).map((/** @type {Json} */ channel) => ({ name: `#${channel.name}`, tag: `<#${channel.id}>` })),
      { name: "@everyone" }, { name: "@here" }];
  }

  /** Replaces names by ids. The longest name wins. @param {string} text */
  encode(text) {
    if (!/[@#]/.test(text)) return text;
    const entries = this.#mentionable().sort((a, b) => b.name.length - a.name.length);
    const tags = new Map([...entries].reverse().map(({ name, tag }) => [name.toLowerCase(), tag]));
    const names = entries.map(({ name }) => name.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")).join("|");
    const pattern = new RegExp(`${LITERAL}|(?<![\\p{L}\\p{N}<\\\\])(${names})(?![\\p{L}\\p{N}_-])`, "giu");
    return text.replace(pattern, (whole, name) => tags.get(name?.toLowerCase()) ?? whole);
  }

  /** Replaces ids by names, where that can be undone. @param {string} content */
  decode(content) {
    const names = new Map(this.#mentionable().map(({ name, tag }) => [tag, name]));
    const text = content.replace(/<[@#]&?\d+>/g, (tag) => names.get(tag) ?? tag);
    return this.encode(text) === content ? text : content;
  }

  update() {
    const found = /(?<=^|\s)[@#][^\s@#]*$|^\/[^\n]*$/.exec(this.#text.value.slice(0, this.#text.selectionStart));
    const word = found?.[0].toLowerCase() ?? "";
    const isCommand = word.startsWith("/");
    if (!isCommand) this.#commands = null;
    else if (!this.#commands) this.#loadCommands().catch(toast);
    const matches = (/** @type {Entry} */ { name, hint }) =>
      name.toLowerCase().startsWith(word) || (!isCommand && `${name[0]}${hint ?? ""}`.toLowerCase().startsWith(word));
    this.#shown = found ? (this.#commands ?? this.#mentionable()).filter(matches).slice(0, SHOWN_MAX) : [];
    this.#start = found?.index ?? 0;
    this.#selected = 0;
    this.#draw();
  }

  async #loadCommands() {
    /** @type {Entry[]} */
    const entries = this.#commands = [];
    for (const command of await this.#app.bots.commands(this.#app.state.open)) {
      entries.push({ name: `/${command.names.join(" ")}`, hint: command.description, command });
    }
    this.update();
  }

  /** True if the key was handled. @param {string} key */
  key(key) {
    const count = this.#shown.length;
    if (count === 0) return false;
    if (key === "ArrowDown" || key === "ArrowUp") this.#selected = (this.#selected + (key === "ArrowUp" ? count - 1 : 1)) % count;
    else if (key === "Enter" || key === "Tab") this.#accept(this.#shown[this.#selected]);
    else if (key === "Escape") this.#shown = [];
    else return false;
    this.#draw();
    return true;
  }

  /** @param {Entry} entry */
  #accept({ name, command }) {
    this.#text.setRangeText(command ? "" : `${name} `, this.#start, this.#text.selectionStart, "end");
    this.#text.dispatchEvent(new Event("input"));
    if (command) this.#app.bots.run(this.#app.state.open, command).catch(toast);
  }

  #draw() {
    $("suggestions").replaceChildren(...this.#shown.map((entry, at) => el("li", {
      id: `suggestion-${at}`, role: "option", ariaSelected: String(at === this.#selected),
      onmousedown: (/** @type {Event} */ event) => event.preventDefault(), onclick: () => this.#accept(entry),
    }, entry.name, el("span", { className: "hint" }, entry.hint))));
    this.#text.setAttribute("aria-activedescendant", this.#shown.length > 0 ? `suggestion-${this.#selected}` : "");
  }
}
