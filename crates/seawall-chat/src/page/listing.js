// A list that is read from the API page by page, and read again after each change.

import { Kept, arrange, el } from "./dom.js";
import { showMenu } from "./menus.js";
import { button, messageOf } from "./widgets.js";

/** @import { Item, Items } from "./menus.js" */
/** @import { App, User } from "./types.js" */

/**
 * @typedef {object} Row
 * @property {string} id
 * @property {string} title
 * @property {(string | false | null | undefined)[]} [details] one line each
 * @property {(string | false | null | undefined)[]} [badges]
 * @property {Node} [content] shown in place of the above
 * @property {Item} [button]
 */

/**
 * @template T
 * @typedef {object} Source
 * @property {(last: T | undefined, query: string) => Promise<T[]>} load
 * @property {(item: T) => Row} row
 * @property {string} empty shown if there are no rows
 * @property {boolean} [isPaged] whether `load` returns up to `PAGE` items after `last`
 */

export const PAGE = 50;
const MENU = "⋯";
const TYPING_PAUSE_MS = 200;

/** A row's button that opens a menu, unless that is empty. @param {string} title @param {Items} items */
export const rowMenu = (title, items) => items.some(Boolean) ? { label: MENU, action: () => showMenu(title, items) } : undefined;

/** Has the username, because anyone can copy a display name. @param {User} user @param {string | null} [nick] */
export function fullName(user, nick) {
  const shown = nick ?? user.global_name;
  return shown && shown !== user.username ? `${user.username} (${shown})` : user.username;
}

/** @param {string | number} time an ISO timestamp, or Unix milliseconds */
export const dateOf = (time) => new Date(time).toLocaleString(undefined, { dateStyle: "medium", timeStyle: "short" });

/**
 * Sends a write, and reloads the lists in open dialogs. They are reloaded after an error too, as the write may have landed.
 * @template T
 * @param {App} app @param {string} method @param {string} path @param {object} [body] @param {string} [reason] for the audit log
 * @returns {Promise<T>}
 */
export async function change(app, method, path, body, reason) {
  try {
    return await app.api.call(method, path, body, reason ? { "X-Audit-Log-Reason": encodeURIComponent(reason) } : {});
  } finally {
    document.querySelectorAll("dialog .listing").forEach((list) => list.dispatchEvent(new Event("stale")));
  }
}

/** @template T */
export class Listing {
  /** @type {T[]} */
  items = [];
  #source;
  #query = "";
  /** Counts loads, so that a slow response cannot replace a newer one. */
  #generation = 0;
  #kept = new Kept();
  #rows = el("ul");
  #status = el("p", { className: "hint", role: "status" }, "Loading…");
  #more = button("Load more", () => this.#load(this.items, this.items.length + PAGE));
  #retry = button("Try again", () => this.reload());
  node = el("div", { className: "listing", tabIndex: 0, role: "group", ariaLabel: "List" }, this.#rows, this.#status, this.#more, this.#retry);

  /** @param {Source<T>} source */
  constructor(source) {
    this.#source = source;
    this.#more.hidden = true;
    this.#retry.hidden = true;
    this.node.addEventListener("stale", () => this.reload());
    this.reload();
  }

  /** Reads as many pages as are shown. */
  reload() {
    return this.#load([], this.items.length);
  }

  /** Reads the first page, after a filter has changed. */
  restart() {
    this.node.scrollTop = 0;
    return this.#load([], 0);
  }

  /** @param {string} label */
  searchField(label) {
    const input = el("input", { type: "search", name: "query", placeholder: label, ariaLabel: label, maxLength: 100, autocomplete: "off" });
    let timer = 0;
    input.oninput = () => {
      clearTimeout(timer);
      timer = setTimeout(() => {
        this.#query = input.value.trim().replace(/^@/, "");
        this.restart();
      }, TYPING_PAUSE_MS);
    };
    return input;
  }

  /** @param {T[]} known @param {number} count how many items to read up to, at least one page */
  async #load(known, count) {
    if (known.length > 0 && this.node.ariaBusy) return;
    const generation = ++this.#generation;
    const items = [...known];
    this.node.ariaBusy = "true";

    try {
      let hasMore;
      do {
        const page = await this.#source.load(items.at(-1), this.#query);
        if (generation !== this.#generation) return;
        items.push(...page);
        hasMore = Boolean(this.#source.isPaged) && page.length === PAGE;
      } while (hasMore && items.length < count);
      this.#draw(items, hasMore, "");
    } catch (error) {
      if (generation === this.#generation) this.#draw(known, false, messageOf(error));
    }
  }

  /** @param {T[]} items @param {boolean} hasMore @param {string} error */
  #draw(items, hasMore, error) {
    const focused = this.node.querySelector(":focus");
    this.items = items;
    this.#kept.begin();
    arrange(this.#rows, items.map((item) => this.#row(this.#source.row(item))));

    this.#status.textContent = error || (items.length > 0 ? "" : this.#source.empty);
    this.#status.className = error ? "error" : "hint";
    this.#more.hidden = !hasMore;
    this.#retry.hidden = !error;
    this.node.ariaBusy = null;
    if (focused instanceof HTMLElement) (focused.isConnected && !focused.hidden ? focused : this.node).focus({ preventScroll: true });
  }

  /** A row keeps its button across reloads, so that the focus can return there from a dialog. @param {Row} row */
  #row(row) {
    /** @type {{node: HTMLElement, control: HTMLElement, row: Row}} */
    const kept = this.#kept.get(row.id, () => {
      const control = button("", () => kept.row.button?.action());
      return { node: el("li"), control, row };
    });
    kept.row = row;

    if (row.button) {
      const { label, isDestructive = false } = row.button;
      kept.control.textContent = label;
      kept.control.ariaLabel = `${label === MENU ? "Manage" : label} ${row.title}`;
      kept.control.ariaHasPopup = label === MENU ? "menu" : null;
      kept.control.classList.toggle("danger", isDestructive);
    }
    arrange(kept.node, [row.content ?? summary(row), ...row.button ? [kept.control] : []]);
    return kept.node;
  }
}

/** @param {Row} row */
function summary({ title, badges = [], details = [] }) {
  const marks = badges.flatMap((text) => text ? [" ", el("span", { className: "badge" }, text)] : []);
  const lines = details.flatMap((text) => text ? el("p", { className: "hint" }, text) : []);
  return el("div", {}, el("p", {}, el("span", { className: "title" }, title), ...marks), ...lines);
}
