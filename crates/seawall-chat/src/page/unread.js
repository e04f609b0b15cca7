// Marks messages as read as they come into view. The server keeps one position per channel, so an ack also covers
// all earlier messages: nothing is acked until the first unread message has been on the screen.

import { byId } from "./dom.js";

/** @import { Pane } from "./pane.js" */
/** @import { App } from "./types.js" */

export class Unread {
  #app;
  #pane;
  /** Whether the user has watched since the first unread message, so that scrolling past others counts as reading. */
  #isReadingOn = false;
  /** Whether the pane may scroll back to the first unread message by itself. */
  #mayScroll = true;
  /** The "New" line follows this message. @type {string | null} */
  line = null;

  /** @param {App} app @param {Pane} pane */
  constructor(app, pane) {
    this.#app = app;
    this.#pane = pane;
    pane.part("first-unread").onclick = () => pane.channel && pane.talk.jump(app.state.readUpTo(pane.channel), true);
    pane.part("mark-read").onclick = () => pane.channel && app.state.markRead(pane.channel);
  }

  reset() {
    this.line = null;
    this.#isReadingOn = false;
    this.#mayScroll = true;
    this.#pane.part("unread").hidden = true;
  }

  jumped() {
    this.#isReadingOn = false;
    this.#mayScroll = false;
  }

  /** The user skips to the newest message, which gives up the rest unless it has a mention. @param {string} channel */
  skipped(channel) {
    this.jumped();
    if (this.#app.state.reads.of(channel).mentions.size === 0) this.#app.state.markRead(channel);
  }

  /** Called when the messages, the scroll position or the visibility have changed. @param {boolean} isAtEnd */
  update(isAtEnd) {
    const { state } = this.#app;
    const channel = state.channel(this.#pane.channel);
    if (!channel || !this.#pane.isVisible || !state.timeline(channel.id).loaded) {
      this.#isReadingOn = false;
    } else if (state.isUnread(channel)) {
      this.#advance(channel.id, isAtEnd);
    } else {
      // A channel also looks read while its position is being loaded.
      this.#isReadingOn = isAtEnd && state.reads.of(channel.id).read !== undefined;
      this.#mayScroll ||= this.#isReadingOn;
      this.#pane.part("unread").hidden = true;
    }
  }

  /** @param {string} channel @param {boolean} isAtEnd */
  #advance(channel, isAtEnd) {
    const { state } = this.#app;
    const read = state.readUpTo(channel);
    const { above, inView } = this.#rows();
    const first = inView[0] ?? "0";
    // With no row above the view, earlier messages may just not be loaded.
    const lastAbove = above.at(-1) ?? (state.timeline(channel).complete ? "0" : first);
    const hasMentionAbove = [...state.reads.of(channel).mentions].some((id) => byId(id, first) < 0);
    const hasMissed = byId(lastAbove, read) > 0 && (hasMentionAbove || !this.#isReadingOn);

    if ((hasMissed || !this.#isReadingOn) && this.line !== read) {
      this.line = read;
      this.#app.redraw();
    }
    this.#isReadingOn = !hasMissed;
    this.#pane.part("unread").hidden = !hasMissed;

    if (hasMissed) {
      if (isAtEnd && this.#mayScroll) this.#pane.talk.jump(read, true);
    } else if (isAtEnd) {
      state.markRead(channel);
    } else {
      state.reads.ack(channel, inView.at(-1) ?? "0");
    }
  }

  /** The ids of the stored messages above and in the view. */
  #rows() {
    const box = this.#pane.part("timeline");
    const above = [];
    const inView = [];
    for (const row of Array.from(box.children)) {
      if (!(row instanceof HTMLElement) || !row.dataset.id || row.querySelector(".ephemeral")) continue;
      // A row counts by its middle, so that a sliver at the edge does not.
      const middle = row.offsetTop + row.offsetHeight / 2 - box.scrollTop;
      if (middle < 0) above.push(row.dataset.id);
      else if (middle < box.clientHeight) inView.push(row.dataset.id);
    }
    return { above, inView };
  }
}
