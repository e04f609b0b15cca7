// The inbox: the messages that mention the user, newest first.

import { byId, el } from "./dom.js";
import { showPanel } from "./panel.js";
import { preview } from "./preview.js";
import { button, headerButton, messageOf } from "./widgets.js";

/** @import { App, Message } from "./types.js" */

const PAGE = 25;
const EPHEMERAL = 1 << 6;
const ICON = "M3 13l3-8h12l3 8v6H3zM3 13h5l1 3h6l1-3h5";

/** @param {App} app */
export function install(app) {
  /** @type {Inbox | null} */
  let inbox = null;

  headerButton("inbox", "Inbox", ICON, () => {
    const opened = new Inbox(app);
    showPanel("Inbox", opened.nodes, () => { inbox = null; });
    inbox = opened;
    return opened.loadMore();
  });

  app.on("MESSAGE_CREATE", (/** @type {Message} */ message) => inbox?.update(message));
  app.on("MESSAGE_UPDATE", (/** @type {Message} */ message) => inbox?.update(message));
  app.on("MESSAGE_DELETE", (/** @type {{id: string}} */ { id }) => inbox?.remove([id]));
  app.on("MESSAGE_DELETE_BULK", (/** @type {{ids: string[]}} */ { ids }) => inbox?.remove(ids));
  app.on("MESSAGE_ACK", () => inbox?.markUnread());
}

class Inbox {
  #app;
  /** @type {Map<string, {channel: string, node: HTMLElement, badge: HTMLElement}>} */
  #rows = new Map();
  /** The last message of the last page. */
  #before = "";
  #list = el("div", { id: "mentions" });
  #status = el("p", { className: "hint", role: "status" });
  #more = button("Load more", () => this.loadMore());
  nodes = [this.#list, this.#status, this.#more];

  /** @param {App} app */
  constructor(app) {
    this.#app = app;
  }

  async loadMore() {
    this.#status.textContent = "Loading…";
    try {
      /** @type {Message[]} */
      const page = await this.#app.api.call("GET", `/users/@me/mentions?limit=${PAGE}&before=${this.#before}`);
      for (const message of page) this.#add(message);
      this.#before = page.at(-1)?.id ?? this.#before;
      this.#more.hidden = page.length < PAGE;
      this.#status.textContent = this.#rows.size > 0 ? "" : "No recent mentions.";
    } catch (error) {
      this.#status.textContent = messageOf(error);
    }
  }

  /** @param {Message} message */
  update(message) {
    const { state } = this.#app;
    if (!state.guildOf(message.channel_id) || message.flags & EPHEMERAL || message.author.id === state.me.id) return;
    if (state.mentionsMe(message)) this.#add(message);
    else this.remove([message.id]);
  }

  /** @param {string[]} ids */
  remove(ids) {
    for (const id of ids) {
      this.#rows.get(id)?.node.remove();
      this.#rows.delete(id);
    }
  }

  markUnread() {
    for (const [id, { channel, badge }] of this.#rows) badge.hidden = !this.#app.state.reads.of(channel).mentions.has(id);
  }

  /** @param {Message} message */
  #add(message) {
    this.remove([message.id]);
    const badge = el("span", { className: "inbox-unread" }, "Unread");
    const node = preview(this.#app, message);
    node.querySelector(".hint")?.append(" ", badge);

    const newer = [...this.#rows.keys()].filter((id) => byId(id, message.id) > 0);
    this.#list.insertBefore(node, this.#list.children.item(newer.length));
    this.#rows.set(message.id, { channel: message.channel_id, node, badge });
    this.#status.textContent = "";
    this.markUnread();
  }
}
