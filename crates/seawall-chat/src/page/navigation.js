// Decides which channel and thread are shown, and keeps the address bar in step.

import { currentAddress, showAddress } from "./address.js";
import { $ } from "./dom.js";
import { Pane } from "./pane.js";
import { closePanel, coversChannel } from "./panel.js";
import { ThreadPanel } from "./thread.js";
import { messageOf, toast } from "./widgets.js";

/** @import { Address } from "./address.js" */
/** @import { ApiError, App, Channel } from "./types.js" */
/** @typedef {Address & {isStep: boolean, isRequested?: boolean}} Destination */

const NO_ACCESS = "That channel does not exist, or you have no access to it.";

export class Navigation {
  #app;
  #onOpen;
  #main;
  #thread;
  /** Opened as soon as its channel is known. @type {Destination | null} */
  #wanted = null;

  /** @param {App} app @param {() => void} onOpen */
  constructor(app, onOpen) {
    this.#app = app;
    this.#onOpen = onOpen;
    this.#thread = new ThreadPanel(app);
    this.#main = new Pane(app, $("talk"), "open");
    this.panes = [this.#main, this.#thread.pane];

    addEventListener("hashchange", () => this.#followAddress());
    this.#followAddress();
  }

  /** @param {string} channel @param {string} [message] */
  open(channel, message) {
    this.#wanted = { channel, message, isStep: true };
    this.update();
  }

  /** Opens the wanted channel if it has arrived, and leaves one that is gone. */
  update() {
    const { state } = this.#app;
    if (!state.me) return;
    if (this.#wanted) this.#pursue(this.#wanted);
    if (state.thread && !this.#visible(state.thread)) closePanel();
    if (!this.#visible(state.open)) this.#openFirst();
    this.#thread.drawTitle();
  }

  #followAddress() {
    const address = currentAddress();
    this.#wanted = address && { ...address, isStep: false };
    this.update();
  }

  /** @param {string | null} id */
  #visible(id) {
    const channel = this.#app.state.channel(id);
    return this.#app.state.can(channel, "view") ? channel : null;
  }

  /** @param {Destination} wanted */
  #pursue(wanted) {
    const channel = this.#visible(wanted.channel);
    if (channel) this.#show(channel, wanted);
    else if (this.#app.state.loading.size === 0 && !wanted.isRequested) this.#request(wanted);
  }

  /** The gateway does not list archived threads. A guild that was just joined arrives by itself. @param {Destination} wanted */
  async #request(wanted) {
    const { state, api } = this.#app;
    wanted.isRequested = true;
    try {
      /** @type {Channel} */
      const channel = await api.call("GET", `/channels/${wanted.channel}`);
      if (!state.channel(channel.id)) state.apply("CHANNEL_CREATE", channel);
    } catch (error) {
      if (this.#wanted !== wanted) return;
      const { status } = /** @type {ApiError} */ (error);
      this.#giveUp([400, 403, 404].includes(status) ? NO_ACCESS : messageOf(error));
    }
  }

  /** @param {string} reason */
  #giveUp(reason) {
    const channel = this.#app.state.thread ?? this.#app.state.open;
    this.#wanted = null;
    toast(reason);
    if (channel) showAddress({ channel }, false);
    this.#app.redraw();
  }

  /** @param {Channel} channel @param {Destination} destination */
  #show(channel, destination) {
    const { state } = this.#app;
    const guild = state.guildOf(channel.id);
    const main = channel.thread_metadata ? state.channel(channel.parent_id) : channel;
    if (!main || (guild && !state.textChannels(guild).includes(main))) return this.#giveUp("This page cannot show that channel.");
    this.#wanted = null;
    showAddress(destination, destination.isStep);

    if (main === channel) {
      if (state.thread || coversChannel()) closePanel();
      this.#main.open(channel.id, destination.message);
    } else {
      // The panel comes first, so that a channel that it covers is not marked as read.
      this.#thread.show(channel);
      this.#main.open(main.id);
      this.#thread.pane.open(channel.id, destination.message);
    }
    this.#onOpen();
  }

  #openFirst() {
    const { state } = this.#app;
    const channels = [...state.guilds.values()].flatMap((guild) => state.textChannels(guild));
    const isWaiting = this.#wanted !== null || (state.loading.size > 0 && channels.length === 0);
    const first = channels[0] ?? state.directList()[0];
    if (first && !isWaiting) return this.#show(first, { channel: first.id, isStep: false });

    state.open = null;
    const advice = $("create").hidden ? "Join one with an invite." : "Create one, or join one with an invite.";
    $("hint").textContent = isWaiting ? "Loading…" : `You have no guild yet. ${advice}`;
    this.#main.talk.draw();
  }
}
