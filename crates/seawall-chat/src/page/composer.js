// Writing and sending: drafts, replies, edits and files. A message is shown at once as pending. Its nonce makes a
// second attempt harmless, so one that got no response can be sent again.

import { Completion } from "./completion.js";
import { $, el } from "./dom.js";
import { button, toast } from "./widgets.js";

/** @import { App, Json } from "./widgets.js" */
/** @typedef {{text: string, files: File[], reply?: Json, edit?: Json}} Draft */

const CONTENT_MAX = 2_000;
/** Others show the indicator for 10 s. */
const TYPING_MS = 8_000;
const HEIGHT_MAX = 180;

export class Composer {
  #app;
  #changed;
  #text = /** @type {HTMLTextAreaElement} */ ($("text"));
  #completion;
  /** Each channel's last send, which the next one waits for. @type {Map<string, Promise<void>>} */
  #queue = new Map();
  /** @type {Map<string, Draft>} */
  #drafts = new Map();
  /** @type {Draft} */
  #draft = { text: "", files: [] };
  #typedAt = 0;
  /** Until they are known, only the server checks them. */
  #limits = { size_max: Infinity, files_max: Infinity };

  /** @param {App} app @param {() => void} changed called when the pending messages change */
  constructor(app, changed) {
    this.#app = app;
    this.#changed = changed;
    this.#completion = new Completion(app, this.#text);
    app.api.call("GET", "/files/limits").then((/** @type {Json} */ limits) => { this.#limits = limits; }, () => {});
    const picker = /** @type {HTMLInputElement} */ ($("files"));
    $("attach").onclick = () => picker.click();
    picker.onchange = () => {
      this.#attach(picker.files);
      picker.value = "";
    };
    $("composer").onsubmit = (event) => {
      event.preventDefault();
      this.#submit().catch(toast);
    };
    this.#text.onkeydown = (event) => { if (this.#key(event)) event.preventDefault(); };
    this.#text.oninput = () => this.#typed();
    this.#text.onpaste = (event) => {
      // Office programs put a picture of the text beside it.
      if (!event.clipboardData?.types.includes("text/plain") && this.#attach(event.clipboardData?.files)) event.preventDefault();
    };
    document.ondragover = (event) => { if (event.dataTransfer?.types.includes("Files")) event.preventDefault(); };
    document.ondrop = (event) => { if (this.#attach(event.dataTransfer?.files)) event.preventDefault(); };
  }

  /** @param {string} channel @param {string} name */
  open(channel, name) {
    this.#draft = this.#drafts.get(channel) ?? { text: "", files: [] };
    this.#drafts.set(channel, this.#draft);
    this.#text.placeholder = `Message ${name}`;
    this.#typedAt = 0;
    this.#completion.reset();
    this.#show();
    // On a touch screen the keyboard would cover the channel.
    if (matchMedia("(hover: hover)").matches) this.#text.focus();
  }

  /** Starts or, without a message, ends a reply or an edit. @param {"reply" | "edit"} mode @param {Json} [message] */
  target(mode, message) {
    const saved = this.#drafts.get(this.#app.state.open) ?? this.#draft;
    if (mode === "reply") saved.reply = message;
    this.#draft = mode === "edit" && message ? { text: this.#completion.decode(message.content), files: [], edit: message } : saved;
    this.#show();
    this.#text.focus();
  }

  /** @param {Json} timeline @param {Json} sending */
  again(timeline, sending) {
    sending.state = "pending";
    const deliver = async () => {
      try {
        const { content, nonce, message_reference, files } = sending;
        const message = await this.#app.api.say(timeline.channel, { content, nonce, message_reference }, files);
        timeline.add([{ ...timeline.find(message.id) ?? message, nonce }]);
      } catch (error) {
        Object.assign(sending, { state: "failed", why: /** @type {Error} */ (error).message });
      }
      this.#changed();
    };
    this.#queue.set(timeline.channel, (this.#queue.get(timeline.channel) ?? Promise.resolve()).then(deliver));
    this.#changed();
  }

  /** @param {Json} timeline @param {Json} sending */
  discard(timeline, sending) {
    timeline.outbox = timeline.outbox.filter((/** @type {Json} */ other) => other !== sending);
    this.#changed();
  }

  /** True if the key was handled. @param {KeyboardEvent} event */
  #key({ key, shiftKey, altKey, isComposing }) {
    const { state } = this.#app;
    if (isComposing || shiftKey || altKey) return false;
    if (this.#completion.key(key)) return true;
    if (key === "Enter") this.#submit().catch(toast);
    else if (key === "Escape") this.target(this.#draft.edit ? "edit" : "reply");
    else if (key === "ArrowUp" && !this.#text.value) {
      this.target("edit", state.timeline(state.open).messages.findLast((/** @type {Json} */ m) => m.author.id === state.me.id));
    } else return false;
    return true;
  }

  /** @param {FileList | null | undefined} files */
  #attach(files) {
    if (!files?.length || this.#draft.edit) return false;
    const { size_max, files_max } = this.#limits;
    for (const file of Array.from(files)) {
      if (file.size > size_max) toast(`${file.name} is too large. A file can have up to ${Math.round(size_max / 2 ** 20 * 10) / 10} MiB.`);
      else if (this.#draft.files.length >= files_max) toast(`A message can have up to ${files_max} files.`);
      else this.#draft.files.push(file);
    }
    this.#show();
    this.#text.focus();
    return true;
  }

  #content = () => this.#completion.encode(this.#text.value.trim());

  async #submit() {
    const { state, api } = this.#app;
    const { files, reply, edit } = this.#draft;
    const content = this.#content();
    if ([...content].length > CONTENT_MAX) return;
    if (edit) {
      await api.call("PATCH", `/channels/${edit.channel_id}/messages/${edit.id}`, { content });
      return this.target("edit");
    }
    if (!content && files.length === 0) return;
    const nonce = crypto.getRandomValues(new BigUint64Array(1))[0].toString();
    const message_reference = reply && { message_id: reply.id, fail_if_not_exists: false };
    const sending = { nonce, content, message_reference, files, why: "", text: [this.#text.value, ...files.map((f) => f.name)].join(" ") };
    Object.assign(this.#draft, { text: "", files: [], reply: undefined });
    this.#typedAt = 0;
    this.#show();
    const timeline = state.timeline(state.open);
    timeline.outbox.push(sending);
    this.again(timeline, sending);
  }

  #typed() {
    const { state, api } = this.#app;
    this.#draft.text = this.#text.value;
    this.#show();
    if (this.#draft.edit || !/^[^/]/.test(this.#draft.text) || Date.now() - this.#typedAt < TYPING_MS) return;
    this.#typedAt = Date.now();
    api.typing(state.open).catch(() => {});
  }

  #show() {
    const { text, files, reply, edit } = this.#draft;
    if (this.#text.value !== text) this.#text.value = text;
    const chip = (/** @type {string} */ label, /** @type {() => void} */ remove) => el("span", { className: "chip" },
      el("span", {}, label), button("×", () => { remove(); this.#show(); }, "quiet", `Cancel: ${label}`));
    const chips = files.map((file, at) => chip(file.name, () => files.splice(at, 1)));
    if (reply) chips.unshift(chip(`Replying to ${this.#app.state.nameIn(reply.channel_id, reply.author)}`, () => this.target("reply")));
    if (edit) chips.unshift(chip("Editing a message", () => this.target("edit")));
    const excess = [...this.#content()].length - CONTENT_MAX;
    if (excess > 0) {
      chips.push(el("span", { className: "error", role: "alert" }, `${excess} characters too long.`, edit ? null : button("Attach as a file", () => {
        files.push(new File([text], "message.txt"));
        this.#draft.text = "";
        this.#show();
      })));
    }
    $("draft").replaceChildren(...chips);
    this.#text.style.height = "auto";
    this.#text.style.height = `${Math.min(this.#text.scrollHeight + 2, HEIGHT_MAX)}px`;
    this.#completion.update();
  }
}
