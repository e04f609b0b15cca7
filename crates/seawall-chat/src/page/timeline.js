// The messages kept of one channel, in order, each once, however they came: history, dispatch, or our own sending.

import { byId } from "./dom.js";

/** One page of history. */
const PAGE = 50;
/** An overloaded server shortens pages to this, so only a shorter one is the last. */
const PAGE_MIN = 25;
/** Messages kept when the reader is at the newest; older ones are fetched again on scrolling up. */
const KEPT_MAX = 500;

export class Timeline {
  channel;
  /** Oldest first. */
  messages = [];
  /** Set when the history after this id is not loaded yet. Later messages are kept, but not shown. */
  gap = null;
  /** Whether the channel's first message is here. */
  complete = false;
  /** Whether history was read at all. */
  loaded = false;
  /** Why history could not be read. */
  trouble = null;
  #loading = false;
  /** Counts how often everything was forgotten: a page asked for before that must not come in after it. */
  #life = 0;
  /** Deleted while a page was on its way, which may still hold them. */
  #gone = new Set();

  constructor(channel) {
    this.channel = channel;
  }

  get loading() {
    return this.#loading;
  }

  get shown() {
    return this.gap === null ? this.messages : this.messages.filter((message) => byId(message.id, this.gap) <= 0);
  }

  /** Makes the next load start at this id, unless the history around it is here. */
  seek(id) {
    const isAfterStart = this.complete || (this.messages.length > 0 && byId(this.messages[0].id, id) <= 0);
    if (this.loaded && isAfterStart && (this.gap === null || byId(id, this.gap) < 0)) return;
    this.forget();
    this.gap = id;
  }

  /** Fetches the first pages, or the one before the oldest message here. True when something changed. */
  async older(api) {
    if (this.complete) return false;
    const before = this.loaded ? this.messages[0]?.id : this.gap && BigInt(this.gap) + 1n;
    return this.#load(() => [api.history(this.channel, PAGE, before), !this.loaded && this.#afterGap(api)]);
  }

  newer(api) {
    return this.#load(() => [null, this.#afterGap(api)]);
  }

  #afterGap(api) {
    return this.gap && api.call("GET", `/channels/${this.channel}/messages?limit=${PAGE}&after=${this.gap}`);
  }

  async #load(request) {
    if (this.#loading) return false;
    this.#loading = true;
    const life = this.#life;
    try {
      const [older, newer] = await Promise.all(request());
      if (life !== this.#life) return true;
      if (older) this.complete = older.length < PAGE_MIN;
      else if (this.messages.splice(0, this.shown.length - KEPT_MAX).length > 0) this.complete = false;
      if (newer) this.gap = newer.length < PAGE_MIN ? null : newer[0].id;
      this.loaded = true;
      this.trouble = null;
      this.add([...older || [], ...newer || []].filter((message) => !this.#gone.has(message.id)));
    } catch (error) {
      if (life === this.#life) this.trouble = error.message;
    } finally {
      this.#loading = false;
      this.#gone.clear();
    }
    return true;
  }

  /** Takes messages in; those already here are replaced. */
  add(messages) {
    const byTheirId = new Map(this.messages.map((message) => [message.id, message]));
    for (const message of messages) byTheirId.set(message.id, message);
    // Almost always it is the newest, and there is nothing to sort.
    this.messages = [...byTheirId.values()];
    if (!inOrder(this.messages)) this.messages.sort((a, b) => byId(a.id, b.id));
  }

  /** A changed message; one that is not here stays away. */
  replace(message) {
    const at = this.messages.findIndex((known) => known.id === message.id);
    if (at >= 0) this.messages[at] = { ...this.messages[at], ...message };
    this.#quote([message.id], this.messages[at]);
  }

  find(id) {
    return this.messages.find((message) => message.id === id);
  }

  /** Applies one of the four reaction events. */
  react(t, { message_id: id, emoji, user_id: user }, me) {
    const all = this.find(id)?.reactions ?? [];
    const old = all.find((one) => one.emoji.name === emoji?.name);
    const step = { MESSAGE_REACTION_ADD: 1, MESSAGE_REACTION_REMOVE: -1 }[t] ?? -Infinity;
    const now = { emoji, count: (old?.count ?? 0) + step, me: user === me ? step > 0 : old?.me ?? false };
    const reactions = old ? all.map((one) => one === old ? now : one) : [...all, now];
    this.replace({ id, reactions: emoji ? reactions.filter((one) => one.count > 0) : [] });
  }

  drop(ids) {
    const gone = new Set(ids);
    if (this.#loading) ids.forEach((id) => this.#gone.add(id));
    this.messages = this.messages.filter((message) => !gone.has(message.id));
    this.#quote(ids, null);
  }

  /** Updates the replies to these messages. */
  #quote(ids, referenced_message) {
    if (referenced_message === undefined) return;
    this.messages = this.messages.map((m) => ids.includes(m.referenced_message?.id) ? { ...m, referenced_message } : m);
  }

  /** What is here may have holes. */
  forget() {
    this.#life += 1;
    this.messages = [];
    this.gap = null;
    this.complete = this.loaded = false;
    this.trouble = null;
  }

  /** Lets go of the oldest when there are too many; not while a page that joins them is on its way. */
  trim() {
    if (this.#loading || this.messages.length <= KEPT_MAX) return;
    this.messages = this.messages.slice(-KEPT_MAX);
    this.complete = false;
  }
}

const inOrder = (messages) => messages.every((m, i) => i === 0 || byId(messages[i - 1].id, m.id) < 0);
