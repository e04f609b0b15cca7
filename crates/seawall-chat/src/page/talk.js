// The middle: messages of the open channel, older ones on scrolling up, what is on its way, who is typing.

import { $, Kept, arrange, avatar, byId, el, write } from "./dom.js";
import { body, context, plain } from "./message.js";
import { showComposerOrReason } from "./read-only.js";
import { limitTabStops } from "./tab-order.js";
import { Unread } from "./unread.js";
import { toast } from "./widgets.js";

/** So near to the end, in pixels, counts as reading the newest. */
const NEAR_END = 60;
/** So near to the top, older messages are fetched. */
const NEAR_TOP = 400;
/** Messages of one author within this time stand under one name. */
const TOGETHER_MS = 5 * 60_000;

const KEYS = { r: "reply", e: "edit", t: "start-thread", "+": "react", ".": "more", Delete: "delete", Backspace: "delete" };

const DAY = new Intl.DateTimeFormat(undefined, { dateStyle: "full" });
const TIME = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });
const FULL = new Intl.DateTimeFormat(undefined, { dateStyle: "long", timeStyle: "medium" });

export class Talk {
  #state;
  #api;
  #outbox;
  #app;
  #kept = new Kept();
  #pane;
  #box;
  /** Follows the newest message, as long as its reader has not scrolled up. */
  #following = true;
  #unread;
  /** Where to scroll once the history there is loaded. */
  #target = null;

  constructor(app, pane) {
    this.#pane = pane;
    this.#box = pane.part("timeline");
    this.#unread = new Unread(app, pane);
    const { state, api, outbox } = this.#app = app;
    this.#box.onkeydown = (event) => this.#key(event);
    this.#state = state;
    this.#api = api;
    this.#outbox = outbox;
    this.#box.onscroll = () => this.#scrolled();
    this.#pane.part("newest").onclick = () => {
      this.toNewest();
      this.#box.focus();
    };
    // On a phone the keyboard comes and goes: whoever was at the end stays there.
    new ResizeObserver(() => this.#following && this.#toEnd()).observe(this.#box);
  }

  /** Shows another channel. */
  open(message) {
    this.#unread.reset();
    if (message) this.jump(message);
    else this.#follow();
  }

  get isAtEnd() {
    return this.#following;
  }

  toNewest() {
    this.#unread.skipped(this.#pane.channel);
    this.#follow();
  }

  #follow() {
    const timeline = this.#state.timeline(this.#pane.channel);
    if (timeline.gap) timeline.forget();
    this.#target = null;
    this.#following = true;
    this.draw();
  }

  /** Scrolls to a message of the open channel, or to the one after it. */
  jump(id, isAfter = false) {
    this.#unread.jumped();
    this.#state.timeline(this.#pane.channel).seek(id);
    this.#target = { id, isAfter };
    this.#following = false;
    this.draw();
  }

  #reachTarget() {
    const { id, isAfter } = this.#target;
    this.#target = null;
    const rows = [...this.#box.querySelectorAll(".message[data-id]")];
    const row = rows.find((one) => byId(one.dataset.id, id) >= (isAfter ? 1 : 0)) ?? rows.at(-1);
    row?.scrollIntoView({ block: isAfter ? "start" : "center" });
    if (!isAfter && row?.dataset.id === id) row.focus({ preventScroll: true });
    else if (!isAfter) toast("That message is deleted.");
    this.#scrolled();
  }

  #key(event) {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    const rows = [...this.#box.querySelectorAll(".message[data-id]")];
    const row = event.target.closest(".message");
    if (event.key === "ArrowUp") (row ? rows[rows.indexOf(row) - 1] : rows.at(-1))?.focus();
    else if (event.key === "ArrowDown") (rows[rows.indexOf(row) + 1] ?? this.#pane.part("text")).focus();
    else if (event.key === "Escape") this.#pane.part("text").focus();
    else if (KEYS[event.key]) row?.querySelector(`.toolbar .${KEYS[event.key]}`)?.click();
    else return;
    event.preventDefault();
  }

  draw() {
    const state = this.#state;
    const channel = state.channel(this.#pane.channel);
    showComposerOrReason(this.#app, this.#pane.part("composer"), channel);
    if (this.#pane.isMain) {
      $("channel-menu").hidden = !channel;
      write($("channel-name"), channel ? state.label(channel) : "Seawall chat");
      write($("channel-topic"), channel?.topic ? plain(this.#app, { channel_id: channel.id, content: channel.topic }) : "");
      $("hint").hidden = Boolean(channel);
    }
    if (!channel) return arrange(this.#box, []);
    this.#pane.part("text").placeholder = `Message ${state.label(channel)}`;
    const timeline = state.timeline(channel.id);
    if (this.#following) timeline.trim();
    const anchor = this.#anchor();
    const focused = document.activeElement?.closest(".message")?.dataset.id;
    this.#kept.begin();
    arrange(this.#box, [this.#top(timeline), ...timeline.complete ? this.#pane.intro : [], ...this.#rows(timeline), ...this.#sending(timeline)]);
    if (focused && !this.#box.contains(document.activeElement)) this.#box.querySelector(`[data-id="${focused}"]`)?.focus({ preventScroll: true });
    if (this.#target && timeline.loaded) this.#reachTarget();
    else if (this.#following) this.#toEnd();
    else if (anchor?.element.isConnected) this.#box.scrollTop += anchor.element.offsetTop - anchor.top;
    if (!timeline.loaded && !timeline.trouble) this.#older();
  }

  drawTyping() {
    const names = this.#pane.channel ? this.#state.typing(this.#pane.channel) : [];
    const text = names.length === 0 ? "" : names.length === 1 ? `${names[0]} is typing…`
      : names.length <= 3 ? `${names.slice(0, -1).join(", ")} and ${names.at(-1)} are typing…`
      : "Several people are typing…";
    write(this.#pane.part("typing"), text);
  }

  /** What is on the screen counts as read. */
  #seen() {
    if (!this.#target) this.#unread.update(this.#following);
  }

  /** The page is looked at again. */
  looked() {
    this.#seen();
  }

  /** The first message in sight and where it stands, so that it stays there when others come above it. */
  #anchor() {
    const top = this.#box.scrollTop;
    const element = [...this.#box.querySelectorAll(".message")].find((m) => m.offsetTop + m.offsetHeight > top);
    return element && { element, top: element.offsetTop };
  }

  #toEnd() {
    this.#box.scrollTop = this.#box.scrollHeight;
    this.#following = true;
    this.#pane.part("newest").hidden = true;
    this.#seen();
  }

  #scrolled() {
    if (!this.#pane.channel || this.#target) return;
    const timeline = this.#state.timeline(this.#pane.channel);
    const below = this.#box.scrollHeight - this.#box.scrollTop - this.#box.clientHeight;
    this.#following = below < NEAR_END && !timeline.gap;
    this.#pane.part("newest").hidden = this.#following;
    this.#seen();
    if (timeline.trouble || !timeline.loaded) return;
    if (timeline.gap && below < NEAR_TOP) this.#newer(timeline);
    else if (this.#box.scrollTop < NEAR_TOP) this.#older();
  }

  async #newer(timeline) {
    if (!await timeline.newer(this.#api) || timeline.channel !== this.#pane.channel) return;
    this.draw();
    this.#scrolled();
  }

  async #older() {
    const timeline = this.#state.timeline(this.#pane.channel);
    if (timeline.loading) return;
    if (await timeline.older(this.#api) && timeline.channel === this.#pane.channel) {
      this.draw();
      const filled = this.#box.scrollHeight > this.#box.clientHeight + NEAR_TOP;
      if (!filled && timeline.loaded && !timeline.complete && !timeline.trouble) this.#older();
    }
  }

  /** What stands above the oldest message; always there, so that nothing jumps when it changes. */
  #top(timeline, side = "older") {
    const row = this.#kept.get(side, () => el("p", { className: "edge" }));
    if (timeline.trouble) {
      const again = () => {
        timeline.trouble = null;
        if (side === "older") this.#older();
        else this.#newer(timeline);
      };
      row.replaceChildren(`Cannot load the history: ${timeline.trouble} `,
        el("button", { type: "button", className: "quiet", textContent: "Try again", onclick: again }));
    } else {
      const start = `This is the start of the ${this.#pane.isMain ? "channel" : "thread"}.`;
      write(row, timeline.complete && side === "older" ? start : `Loading ${side} messages…`);
    }
    return row;
  }

  #rows(timeline) {
    const rows = [];
    let before = null;
    for (const message of timeline.shown) {
      const day = DAY.format(new Date(message.timestamp));
      if (!before || DAY.format(new Date(before.timestamp)) !== day) {
        rows.push(this.#kept.get(`day ${day}`, () => el("h2", { className: "day", textContent: day })));
        before = null;
      }
      if (this.#isFirstNew(message, before, timeline)) {
        rows.push(this.#kept.get("new", () => el("p", { className: "new", textContent: "New" })));
        before = null;
      }
      rows.push(this.#message(message, before));
      before = message;
    }
    return rows;
  }

  #isFirstNew(message, before, timeline) {
    const read = this.#unread.line;
    if (read === null || byId(message.id, read) <= 0 || message.author.id === this.#state.me.id) return false;
    const previous = before ?? timeline.messages[timeline.messages.indexOf(message) - 1];
    return previous === undefined ? timeline.complete : byId(previous.id, read) <= 0;
  }

  #message(message, before) {
    const follows = before?.author.id === message.author.id && message.type === 0 && !message.webhook_id
      && Date.parse(message.timestamp) - Date.parse(before.timestamp) < TOGETHER_MS;
    const name = this.#state.nameIn(message.channel_id, message.author);
    const author = this.#state.current(message.channel_id, message.author);
    const key = JSON.stringify([message, name, author.avatar, follows, this.#state.can(this.#state.channel(message.channel_id), "moderate")]);
    return this.#kept.get(key, () => {
      const at = new Date(message.timestamp);
      const time = el("time", { dateTime: message.timestamp, textContent: TIME.format(at), title: FULL.format(at) });
      const head = follows ? el("p", { className: "head unseen" }, name, time)
        : el("p", { className: "head" }, el("span", { className: "author", textContent: name }),
          message.author.bot ? el("span", { className: "badge", textContent: "bot" }) : null, time);
      const className = `message${follows ? " follows" : ""}${this.#state.mentionsMe(message) ? " mentioned" : ""}${message.pinned ? " pinned" : ""}`;
      return limitTabStops(el("article", { className, tabIndex: -1, data: { id: message.id } },
        context(this.#app, message), follows ? null : avatar(author), head, ...body(this.#app, message)));
    });
  }

  #sending(timeline) {
    if (!timeline.loaded && !timeline.trouble) return [];
    if (timeline.gap) return timeline.loaded ? [this.#top(timeline, "newer")] : [];
    return this.#outbox.of(timeline).map((unsent) => this.#kept.get(`${unsent.nonce} ${unsent.error}`, () => this.#outbox.row(unsent)));
  }
}
