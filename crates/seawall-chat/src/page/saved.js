// What this browser keeps for the user until they log out. Each item has its own key, so that tabs do not overwrite
// each other's items. The browser's quota, about 5 MB, is the limit.

import { toast } from "./widgets.js";

/** @import { App } from "./types.js" */

export class Saved {
  #state;
  /** Items that the browser refused, which last until the page closes. @type {Map<string, string>} */
  #refused = new Map();

  /** @param {App} app */
  constructor(app) {
    this.#state = app.state;
    app.beforeLogOut.push(() => this.keys("").forEach((key) => this.delete(key)));
  }

  get #prefix() {
    return `seawall-chat/${this.#state.me.id}/`;
  }

  /** @param {string} start */
  keys(start) {
    const stored = Object.keys(localStorage).filter((key) => key.startsWith(this.#prefix + start));
    return stored.map((key) => key.slice(this.#prefix.length));
  }

  /** @param {(key: string) => void} listener */
  onChangeInOtherTab(listener) {
    addEventListener("storage", ({ key }) => {
      if (this.#state.me && key?.startsWith(this.#prefix)) listener(key.slice(this.#prefix.length));
    });
  }

  /** @param {string} key @returns {unknown} null if it is absent or damaged */
  get(key) {
    try {
      return JSON.parse(this.#refused.get(key) ?? localStorage.getItem(this.#prefix + key) ?? "null");
    } catch {
      return null;
    }
  }

  /** @param {string} key @param {unknown} value */
  set(key, value) {
    const text = JSON.stringify(value);
    try {
      localStorage.setItem(this.#prefix + key, text);
      this.#refused.delete(key);
    } catch {
      if (!this.#refused.has(key)) toast("The browser's storage is full. What you have not sent is lost if you close this page.");
      this.#refused.set(key, text);
    }
  }

  /** @param {string} key */
  delete(key) {
    this.#refused.delete(key);
    localStorage.removeItem(this.#prefix + key);
  }
}
