// Unread marks and mention counts. The server keeps them, and MESSAGE_ACK synchronises the user's tabs.

import { byId } from "./dom.js";

/** @import { Json } from "./widgets.js" */

/** Each ack is a durable write, so a busy channel sends at most one in this time. */
const ACK_MS = 1_000;
const RETRY_MS = 10_000;

export class ReadStates {
  /** Mentions are message ids, so that one reported by both the server and the gateway counts once.
   * @type {Map<string, {read?: string, mentions: Set<string>}>} */
  #channels = new Map();
  /** @type {Map<string, string>} */
  #unsent = new Map();
  #timer = 0;
  #loading = Promise.resolve();
  #api;
  #changed;
  /** @type {(thread: import("./types.js").Channel) => void} */
  onArchivedThread = () => {};

  /** @param {Json} api @param {() => void} changed */
  constructor(api, changed) {
    this.#api = api;
    this.#changed = changed;
    addEventListener("pagehide", () => this.#flush());
  }

  /** @param {string} channel */
  of(channel) {
    const state = this.#channels.get(channel) ?? { mentions: new Set() };
    this.#channels.set(channel, state);
    return state;
  }

  reset() {
    this.#channels.clear();
    this.load();
  }

  /** Requests a guild's read states, or those of DMs; one request at a time. @param {string} [guild] */
  load(guild) {
    this.#loading = this.#loading.then(async () => {
      const path = guild ? `/guilds/${guild}/read-states?with_archived=true` : "/read-states";
      for (const found of await this.#api.call("GET", `/users/@me${path}`)) {
        if (found.thread) this.onArchivedThread(found.thread);
        for (const id of found.mention_ids) this.of(found.id).mentions.add(id);
        this.advance(found.id, found.last_message_id);
      }
    }).catch((error) => {
      if (error.status !== 404) setTimeout(() => this.load(guild), RETRY_MS);
    });
  }

  /** @param {string} channel @param {string} message @param {boolean} isManual allows moving back */
  advance(channel, message, isManual = false) {
    const state = this.of(channel);
    const read = isManual || byId(state.read ?? "0", message) <= 0 ? message : state.read;
    state.read = read;
    for (const id of state.mentions) if (byId(id, read) <= 0) state.mentions.delete(id);
    this.#changed();
  }

  /** @param {string} channel @param {string} message */
  ack(channel, message) {
    if (byId(this.of(channel).read ?? "0", message) >= 0) return;
    this.advance(channel, message);
    this.#unsent.set(channel, message);
    if (!this.#timer) this.#flush();
  }

  #flush() {
    clearTimeout(this.#timer);
    this.#timer = this.#unsent.size > 0 ? setTimeout(() => this.#flush(), ACK_MS) : 0;
    for (const [channel, message] of this.#unsent) {
      this.#api.call("POST", `/channels/${channel}/messages/${message}/ack`, {}).catch((/** @type {Json} */ error) => {
        // Goes out with the next ack.
        if ((error.status === 0 || error.status >= 429) && !this.#unsent.has(channel)) this.#unsent.set(channel, message);
      });
    }
    this.#unsent.clear();
  }
}
