// A channel's messages with the field for writing. There are two panes: the open channel, and the thread beside it.

import { Composer } from "./composer.js";
import { Talk } from "./talk.js";

/** @import { App } from "./types.js" */

export class Pane {
  #state;
  #slot;
  /** Shown above the channel's first message. @type {HTMLElement[]} */
  intro = [];

  /** @param {App} app @param {HTMLElement} root @param {"open" | "thread"} slot where the state has this pane's channel */
  constructor(app, root, slot) {
    this.#state = app.state;
    this.#slot = slot;
    this.root = root;
    this.isMain = slot === "open";
    this.composer = new Composer(app, this);
    this.talk = new Talk(app, this);
  }

  get channel() {
    return this.#state[this.#slot];
  }

  get isVisible() {
    return !document.hidden && !this.#state.isAway && getComputedStyle(this.root).visibility === "visible";
  }

  /** This pane's copy of an element of index.html. @param {string} id */
  part(id) {
    return /** @type {HTMLElement} */ (this.root.querySelector(`#${id}, #thread-${id}`));
  }

  /** @param {string} channel @param {string} [message] */
  open(channel, message) {
    if (channel !== this.channel) {
      this.#state[this.#slot] = channel;
      this.talk.open(message);
      this.talk.drawTyping();
      this.composer.open(channel);
    } else if (message) {
      this.talk.jump(message);
    }
    if (!message) this.composer.offerFocus();
  }
}
