// Suggests people and roles after @, channels after #, emoji after : and commands after /.

import { el } from "./dom.js";
import { findEmoji } from "./emoji.js";
import { fold } from "./hits.js";
import { lacksMembers, loadMembers, mentionable } from "./mentions.js";
import { toast } from "./widgets.js";

/** @import { App } from "./types.js" */
/** @import { CommandEntry } from "./interactions.js" */
/** @typedef {{name: string, hint?: string, command?: CommandEntry}} Entry */

const SHOWN_MAX = 8;
/** The server is asked for members this long after the last keystroke. */
const PAUSE_MS = 200;

export class Completion {
  #app;
  #text;
  #list;
  #channel = "";
  /** What the server was last asked for. */
  #searched = "";
  #timer = 0;
  /** @type {Entry[]} */
  #shown = [];
  /** @type {Entry[] | null} */
  #commands = null;
  #selected = 0;
  #start = 0;

  /** @param {App} app @param {HTMLTextAreaElement} text @param {HTMLElement} list */
  constructor(app, text, list) {
    this.#app = app;
    this.#text = text;
    this.#list = list;
  }

  /** @param {string} channel */
  open(channel) {
    this.#channel = channel;
    this.#commands = null;
    this.#searched = "";
  }

  update() {
    const found = /(?<=^|\s)(?:[@#][^\s@#]*|:[a-z+-][\w+-]+)$|^\/[^\n]*$/.exec(this.#text.value.slice(0, this.#text.selectionStart));
    const word = found?.[0].toLowerCase() ?? "";
    const isCommand = word.startsWith("/");
    if (!isCommand) this.#commands = null;
    else if (!this.#commands) this.#loadCommands().catch(toast);
    const matches = (/** @type {Entry} */ { name, hint }) =>
      fold(name).startsWith(fold(word)) || (!isCommand && fold(`${name[0]}${hint ?? ""}`).startsWith(fold(word)));
    const entries = () => word.startsWith(":")
      ? findEmoji(word.slice(1)).map(({ emoji, code }) => ({ name: emoji, hint: `:${code}:` }))
      : (this.#commands ?? mentionable(this.#app.state, this.#channel)).filter(matches);
    this.#shown = found ? entries().slice(0, SHOWN_MAX) : [];
    this.#start = found?.index ?? 0;
    this.#selected = 0;
    this.#draw();
    this.#searchMembers(word);
  }

  /** @param {string} word */
  #searchMembers(word) {
    clearTimeout(this.#timer);
    const guild = this.#app.state.guildOf(this.#channel);
    if (!guild || !lacksMembers(guild) || !/^@./.test(word) || word === this.#searched) return;

    this.#timer = setTimeout(async () => {
      const known = guild.members.size;
      this.#searched = word;
      // Sending looks a name up again, and reports a failure.
      await loadMembers(this.#app, guild, word.slice(1), SHOWN_MAX).catch(() => {});
      if (guild.members.size > known && this.#selected === 0) this.update();
    }, PAUSE_MS);
  }

  async #loadCommands() {
    /** @type {Entry[]} */
    const entries = this.#commands = [];
    for (const command of await this.#app.bots.commands(this.#channel)) {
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
    if (command) this.#app.bots.run(this.#channel, command).catch(toast);
  }

  #draw() {
    this.#list.replaceChildren(...this.#shown.map((entry, at) => el("li", {
      id: `${this.#list.id}-${at}`, role: "option", ariaSelected: String(at === this.#selected),
      onmousedown: (/** @type {Event} */ event) => event.preventDefault(), onclick: () => this.#accept(entry),
    }, entry.name, el("span", { className: "hint" }, entry.hint))));
    this.#text.setAttribute("aria-activedescendant", this.#shown.length > 0 ? `${this.#list.id}-${this.#selected}` : "");
  }
}
