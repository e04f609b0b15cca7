// The field for writing: drafts, replies, edits and files. A draft is saved at every change.

import { Completion } from "./completion.js";
import { el } from "./dom.js";
import { decode, encode, resolveMentions } from "./mentions.js";
import { button, toast } from "./widgets.js";

/** @import { Pane } from "./pane.js" */
/** @import { App, Message } from "./types.js" */
/**
 * @typedef {object} Draft
 * @property {string} text
 * @property {string[]} fileNames the files themselves last only until the page closes
 * @property {{id: string, name: string}} [reply]
 * @property {{id: string, text: string}} [edit] takes the field's place until it ends
 */
/** @typedef {{size_max: number, files_max: number}} FileLimits */

const CONTENT_MAX = 2_000;
/** Others show the indicator for 10 s. */
const TYPING_MS = 8_000;
const HEIGHT_MAX = 180;

const isTouchScreen = () => matchMedia("(pointer: coarse)").matches;

export class Composer {
  #app;
  #pane;
  #text;
  #completion;
  #channel = "";
  /** @type {Draft} */
  #draft = { text: "", fileNames: [] };
  /** @type {Map<string, File[]>} */
  #filesByChannel = new Map();
  /** @type {File[]} */
  #files = [];
  #typedAt = 0;
  /** Until they are known, only the server checks them. @type {FileLimits} */
  #limits = { size_max: Infinity, files_max: Infinity };

  /** @param {App} app @param {Pane} pane */
  constructor(app, pane) {
    this.#app = app;
    this.#pane = pane;
    this.#text = /** @type {HTMLTextAreaElement} */ (pane.part("text"));
    this.#completion = new Completion(app, this.#text, pane.part("suggestions"));

    pane.part("composer").onsubmit = (event) => {
      event.preventDefault();
      this.#submit().catch(toast);
      this.#text.focus();
    };
    this.#text.onkeydown = (event) => { if (this.#key(event)) event.preventDefault(); };
    this.#text.oninput = () => this.#typed();
    this.#acceptFiles();

    app.saved.onChangeInOtherTab((key) => {
      if (key !== `draft/${this.#channel}`) return;
      this.#draft = { ...this.#savedDraft(), fileNames: this.#draft.fileNames };
      this.#draw();
    });
  }

  /** @param {string} channel */
  open(channel) {
    this.#channel = channel;
    this.#draft = this.#savedDraft();
    this.#files = this.#filesByChannel.get(channel) ?? [];
    this.#filesByChannel.set(channel, this.#files);
    this.#reportLostFiles(this.#draft);

    this.#typedAt = 0;
    this.#completion.open(channel);
    this.#changed();
  }

  /** On a touch screen the keyboard would cover the channel. */
  offerFocus() {
    if (isTouchScreen()) return;
    // A channel that a dialog has created opens before that dialog closes.
    document.querySelector("dialog[open]")?.addEventListener("close", () => this.#text.focus());
    this.#text.focus();
  }

  /** Starts or, without a message, ends a reply or an edit. @param {"reply" | "edit"} mode @param {Message} [message] */
  target(mode, message) {
    const { state } = this.#app;
    if (mode === "reply") {
      this.#draft.reply = message && { id: message.id, name: state.nameIn(this.#channel, message.author) };
      this.#draft.edit = undefined;
    } else {
      this.#draft.edit = message && { id: message.id, text: decode(state, this.#channel, message.content) };
    }
    this.#changed();
    this.#text.focus();
  }

  /** Puts an unsent message before what is being written. @param {Draft} draft @param {File[]} files */
  takeBack(draft, files) {
    this.#draft.text = [draft.text, this.#draft.text].filter(Boolean).join("\n");
    this.#draft.reply ??= draft.reply;
    this.#files.push(...files);
    this.#reportLostFiles(draft);
    this.#changed();
    this.#text.focus();
  }

  /** @param {Draft} draft */
  #reportLostFiles({ fileNames }) {
    const lost = fileNames.filter((name) => !this.#files.some((file) => file.name === name));
    if (lost.length > 0) toast(`Files are not kept when the page closes. Attach these again: ${lost.join(", ")}`);
  }

  #acceptFiles() {
    /** @type {Promise<FileLimits>} */
    const request = this.#app.api.call("GET", "/files/limits");
    request.then((limits) => { this.#limits = limits; }, () => {});

    const picker = /** @type {HTMLInputElement} */ (this.#pane.part("files"));
    this.#pane.part("attach").onclick = () => picker.click();
    picker.onchange = () => {
      this.#attach(picker.files);
      picker.value = "";
    };
    this.#text.onpaste = (event) => {
      // Office programs put a picture of the text beside it.
      if (!event.clipboardData?.types.includes("text/plain") && this.#attach(event.clipboardData?.files)) event.preventDefault();
    };

    const area = this.#pane.isMain ? document.body : this.#pane.root;
    area.ondragover = (event) => { if (event.dataTransfer?.types.includes("Files")) event.preventDefault(); };
    area.ondrop = (event) => {
      event.stopPropagation();
      if (this.#attach(event.dataTransfer?.files)) event.preventDefault();
    };
  }

  /** True if the key was handled. @param {KeyboardEvent} event */
  #key({ key, shiftKey, altKey, ctrlKey, metaKey, isComposing }) {
    const { state } = this.#app;
    const { edit, reply } = this.#draft;
    if (isComposing || shiftKey || altKey) return false;
    if (this.#completion.key(key)) return true;

    // A phone has no Shift+Enter, so there Enter starts a line.
    if (key === "Enter" && (!isTouchScreen() || ctrlKey || metaKey)) this.#submit().catch(toast);
    else if (key === "Escape" && (edit || reply)) this.target(edit ? "edit" : "reply");
    else if (key === "ArrowUp" && !this.#text.value) {
      this.target("edit", state.timeline(this.#channel).messages.filter(({ author }) => author.id === state.me.id).at(-1));
    } else return false;
    return true;
  }

  /** @param {FileList | null | undefined} files */
  #attach(files) {
    if (!files?.length || this.#draft.edit || !this.#pane.channel) return false;
    const { size_max, files_max } = this.#limits;
    for (const file of Array.from(files)) {
      if (file.size > size_max) toast(`${file.name} is too large. A file can have up to ${Math.round(size_max / 2 ** 20 * 10) / 10} MiB.`);
      else if (this.#files.length >= files_max) toast(`A message can have up to ${files_max} files.`);
      else this.#files.push(file);
    }
    this.#changed();
    this.#text.focus();
    return true;
  }

  #excess = () => [...encode(this.#app.state, this.#channel, this.#text.value.trim())].length - CONTENT_MAX;

  async #submit() {
    const text = this.#text.value.trim();
    if (this.#excess() > 0) return;
    if (this.#draft.edit) return this.#submitEdit(this.#draft.edit.id, text);
    if (!text && this.#files.length === 0) return;

    this.#app.outbox.send(this.#channel, { ...this.#draft, text }, [...this.#files]);
    this.#draft = { text: "", fileNames: [] };
    this.#files.length = 0;
    this.#typedAt = 0;
    this.#changed();
    this.#pane.talk.toNewest();
  }

  /** @param {string} id @param {string} text */
  async #submitEdit(id, text) {
    const channel = this.#channel;
    const draft = this.#draft;
    const content = await resolveMentions(this.#app, channel, text);
    await this.#app.api.call("PATCH", `/channels/${channel}/messages/${id}`, { content });

    if (channel !== this.#channel) this.#save(channel, { ...draft, edit: undefined });
    else if (this.#draft.edit?.id === id) this.target("edit");
  }

  #typed() {
    (this.#draft.edit ?? this.#draft).text = this.#text.value;
    this.#changed();
    if (this.#draft.edit || !/^[^/]/.test(this.#draft.text) || Date.now() - this.#typedAt < TYPING_MS) return;
    this.#typedAt = Date.now();
    this.#app.api.typing(this.#channel).catch(() => {});
  }

  #savedDraft() {
    return /** @type {Draft | null} */ (this.#app.saved.get(`draft/${this.#channel}`)) ?? { text: "", fileNames: [] };
  }

  /** @param {string} channel @param {Draft} draft */
  #save(channel, draft) {
    if (draft.text || draft.reply || draft.edit || draft.fileNames.length > 0) this.#app.saved.set(`draft/${channel}`, draft);
    else this.#app.saved.delete(`draft/${channel}`);
  }

  #changed() {
    this.#draft.fileNames = this.#files.map((file) => file.name);
    this.#save(this.#channel, this.#draft);
    this.#draw();
  }

  #draw() {
    const { text } = this.#draft.edit ?? this.#draft;
    if (this.#text.value !== text) this.#text.value = text;
    this.#pane.part("draft").replaceChildren(...this.#chips(), ...this.#lengthWarning());
    this.#text.style.height = "auto";
    if (text) this.#text.style.height = `${Math.min(this.#text.scrollHeight + 2, HEIGHT_MAX)}px`;
    this.#completion.update();
  }

  #chips() {
    const { reply, edit } = this.#draft;
    const chip = (/** @type {string} */ label, /** @type {() => void} */ remove) => el("span", { className: "chip" },
      el("span", {}, label), button("×", () => { remove(); this.#changed(); }, "quiet", `Cancel: ${label}`));
    if (edit) return [chip("Editing a message", () => this.target("edit"))];

    const files = this.#files.map((file, at) => chip(file.name, () => this.#files.splice(at, 1)));
    return reply ? [chip(`Replying to ${reply.name}`, () => this.target("reply")), ...files] : files;
  }

  #lengthWarning() {
    const excess = this.#excess();
    if (excess <= 0) return [];
    const attach = button("Attach as a file", () => {
      this.#files.push(new File([this.#draft.text], "message.txt"));
      this.#draft.text = "";
      this.#changed();
    });
    return [el("span", { className: "error", role: "alert" }, `${excess} characters too long.`, this.#draft.edit ? null : attach)];
  }
}
