// Messages that the server has not confirmed. Each is saved before it is sent, so it outlasts a reload. Its nonce makes
// a second attempt harmless, and identifies its MESSAGE_CREATE.

import { avatar, byId, el } from "./dom.js";
import { resolveMentions } from "./mentions.js";
import { button, messageOf } from "./widgets.js";

/** @import { Draft } from "./composer.js" */
/** @import { App, Message, Timeline } from "./types.js" */
/** @typedef {{content: string, after: string}} Attempt what was first sent, and the channel's newest message then */
/** @typedef {{nonce: string, channel: string, order: number, draft: Draft, attempt?: Attempt}} Stored */
/** @typedef {Stored & {files: File[], error: string | null}} Unsent */

const UNSENT_MAX = 100;

export class Outbox {
  #app;
  /** By nonce. @type {Map<string, Unsent>} */
  #unsent = new Map();
  /** Each channel's last send, which the next one waits for. @type {Map<string, Promise<void>>} */
  #queue = new Map();

  /** @param {App} app */
  constructor(app) {
    this.#app = app;
    app.on("READY", () => this.#restore());
    app.on("MESSAGE_CREATE", (/** @type {Message} */ message) => this.#arrived(message));
  }

  /** A channel's unsent messages, after dropping those that its history has. @param {Timeline} timeline */
  of(timeline) {
    for (const unsent of this.#in(timeline.channel)) {
      if (this.#isInHistory(unsent, timeline)) this.#remove(unsent.nonce);
    }
    return this.#in(timeline.channel);
  }

  /** @param {string} channel @param {Draft} draft @param {File[]} files */
  send(channel, draft, files) {
    const earlier = this.#in(channel);
    if (earlier.length >= UNSENT_MAX) throw new Error(`${UNSENT_MAX} messages are not sent yet. Send or discard them first.`);

    const nonce = crypto.getRandomValues(new BigUint64Array(1))[0].toString();
    const stored = { nonce, channel, draft, order: (earlier.at(-1)?.order ?? 0) + 1 };
    const unsent = { ...stored, files, error: null };
    this.#app.saved.set(`unsent/${nonce}`, stored);
    this.#unsent.set(nonce, unsent);
    this.#enqueue(unsent);
  }

  /** @param {Unsent} unsent */
  row(unsent) {
    const { state } = this.#app;
    const { nonce, channel, draft, error } = unsent;
    const head = el("p", { className: "head" },
      el("span", { className: "author" }, state.nameIn(channel, state.me)),
      el("span", { className: "sending" }, error ? "not sent" : "sending…"));
    const content = el("p", { className: "content", dir: "auto" }, [draft.text, ...draft.fileNames].join(" "));
    return el("article", { className: `message ${error ? "failed" : "pending"}`, data: { nonce } },
      avatar(state.me), head, content, error && this.#failure(unsent));
  }

  /** @param {Unsent} unsent */
  #failure(unsent) {
    const { nonce, channel, draft, files, error } = unsent;
    const hasFiles = files.length === draft.fileNames.length;
    const edit = () => {
      this.#app.paneOf(channel)?.composer.takeBack(draft, files);
      this.#remove(nonce);
    };
    return el("p", { className: "failure", role: "alert" }, `Not sent: ${error} `,
      hasFiles ? button("Send again", () => this.#enqueue(unsent), "quiet again") : "Its files must be attached again.",
      button("Edit", edit, "quiet edit"), button("Discard", () => this.#remove(nonce), "quiet discard"));
  }

  /** @param {string} channel */
  #in(channel) {
    return [...this.#unsent.values()].filter((unsent) => unsent.channel === channel).sort((a, b) => a.order - b.order);
  }

  /** The history has no nonces, so the text decides. It says too little of files. @param {Unsent} unsent @param {Timeline} timeline */
  #isInHistory({ attempt, draft, error }, { messages }) {
    if (!attempt || !error || draft.fileNames.length > 0) return false;
    return messages.some(({ id, author, content }) =>
      author.id === this.#app.state.me.id && content === attempt.content && byId(id, attempt.after) > 0);
  }

  /** They are not sent unasked: days may have passed, and the server remembers a nonce for minutes. */
  #restore() {
    for (const key of this.#app.saved.keys("unsent/")) {
      const stored = /** @type {Stored | null} */ (this.#app.saved.get(key));
      if (!stored || this.#unsent.has(stored.nonce)) continue;
      this.#unsent.set(stored.nonce, { ...stored, files: [], error: "The server has not confirmed it." });
    }
  }

  /** @param {Unsent} unsent */
  #enqueue(unsent) {
    const previous = this.#queue.get(unsent.channel) ?? Promise.resolve();
    unsent.error = null;
    this.#queue.set(unsent.channel, previous.then(() => this.#deliver(unsent)));
    this.#app.paneOf(unsent.channel)?.talk.draw();
  }

  /** @param {Unsent} unsent */
  async #deliver(unsent) {
    const { nonce, channel, order, draft, files } = unsent;
    try {
      const content = await resolveMentions(this.#app, channel, draft.text.trim());
      if (!this.#unsent.has(nonce)) return;
      unsent.attempt ??= { content, after: this.#newestIn(channel) };
      this.#app.saved.set(`unsent/${nonce}`, { nonce, channel, order, draft, attempt: unsent.attempt });

      const message_reference = draft.reply && { message_id: draft.reply.id, fail_if_not_exists: false };
      const message = await this.#app.api.say(channel, { content, nonce, message_reference }, files);
      if (this.#unsent.has(nonce)) this.#app.state.timeline(channel).add([message]);
      this.#remove(nonce);
    } catch (error) {
      unsent.error = messageOf(error);
      this.#app.redraw();
    }
  }

  /** The response to a send can come before its event. @param {string} channel */
  #newestIn(channel) {
    const { state } = this.#app;
    const announced = state.channel(channel)?.last_message_id ?? "0";
    const shown = state.timeline(channel).messages.at(-1)?.id ?? "0";
    return byId(announced, shown) > 0 ? announced : shown;
  }

  /** @param {Message} message */
  #arrived({ author, nonce }) {
    if (author.id === this.#app.state.me.id) this.#remove(String(nonce));
  }

  /** @param {string} nonce */
  #remove(nonce) {
    if (!this.#unsent.delete(nonce)) return;
    this.#app.saved.delete(`unsent/${nonce}`);
    this.#app.redraw();
  }
}
