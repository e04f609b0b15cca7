// A thread in the panel, below the message that it was started from.

import { currentAddress, showAddress } from "./address.js";
import { $, el, write } from "./dom.js";
import { openMenu } from "./menus.js";
import { Pane } from "./pane.js";
import { showPanel } from "./panel.js";
import { preview } from "./preview.js";
import { button, messageOf } from "./widgets.js";

/** @import { ApiError, App, Channel, Message } from "./types.js" */

export class ThreadPanel {
  #app;
  #starter = el("div", { id: "thread-starter" });

  /** Copies the channel's pane, which must still be empty. @param {App} app */
  constructor(app) {
    const { state } = app;
    this.#app = app;
    this.pane = new Pane(app, copyOfPane(), "thread");
    this.pane.intro = [this.#starter];

    $("thread-menu").onclick = () => {
      const thread = state.channel(state.thread);
      if (thread) openMenu("channel", state.label(thread), thread);
    };
    // A thread has the id of the message that it was started from.
    app.on("MESSAGE_UPDATE", (/** @type {Message} */ message) => {
      if (message.id === state.thread) this.#starter.replaceChildren(preview(app, message));
    });
    for (const type of ["MESSAGE_DELETE", "MESSAGE_DELETE_BULK"]) {
      app.on(type, (/** @type {{id?: string, ids?: string[]}} */ { id, ids }) => {
        if ((ids ?? [id]).some((deleted) => deleted === state.thread)) this.#starter.replaceChildren();
      });
    }
  }

  /** @param {Channel} thread */
  show(thread) {
    if (thread.id === this.#app.state.thread) return;
    showPanel(this.#app.state.label(thread), [this.pane.root], () => this.#closed());
    $("thread-menu").hidden = false;
    this.#loadStarter(thread);
  }

  drawTitle() {
    const { state } = this.#app;
    if (state.thread) write($("panel-title"), state.label(state.channel(state.thread)));
  }

  #closed() {
    const { state } = this.#app;
    if (state.open && currentAddress()?.channel === state.thread) showAddress({ channel: state.open }, true);
    state.thread = null;
    $("thread-menu").hidden = true;
    this.#app.redraw();
  }

  /** @param {Channel} thread */
  async #loadStarter(thread) {
    this.#starter.replaceChildren();
    let content;
    try {
      content = preview(this.#app, await this.#app.api.call("GET", `/channels/${thread.parent_id}/messages/${thread.id}`));
    } catch (error) {
      // The thread was started without a message, or that is deleted.
      if (/** @type {ApiError} */ (error).status === 404) return;
      const retry = button("Try again", () => this.#loadStarter(thread));
      content = el("p", { className: "edge" }, `Cannot load the first message: ${messageOf(error)}`, retry);
    }

    if (thread.id !== this.#app.state.thread) return;
    this.#starter.replaceChildren(content);
    this.pane.talk.draw();
  }
}

function copyOfPane() {
  const root = /** @type {HTMLElement} */ ($("talk").cloneNode(true));
  root.id = "thread";
  root.querySelector("#hint")?.remove();
  for (const name of ["id", "for", "aria-controls"]) {
    root.querySelectorAll(`[${name}]`).forEach((part) => part.setAttribute(name, `thread-${part.getAttribute(name)}`));
  }
  return root;
}
