// The list on the left: direct messages, then each guild with its channels.

import { CATEGORY, categoryRow, isListed, openChannelMenu, outline, signOf, standsOut } from "./categories.js";
import { $, Kept, arrange, el, write } from "./dom.js";
import { inviteChannel, invitePeople } from "./invites.js";
import { atPointer, openMenu } from "./menus.js";
import { isPrivate } from "./permissions.js";

export class Places {
  #state;
  #app;
  #kept = new Kept();

  constructor(app) {
    this.#state = app.state;
    this.#app = app;
  }

  draw() {
    this.#kept.begin();
    const state = this.#state;
    const directs = state.directList();
    const sections = [...state.guilds.values()].map((guild) => this.#guild(guild));
    if (directs.length > 0) {
      const rows = directs.map((channel) => this.#row(channel, "@", state.directName(channel)));
      sections.unshift(this.#section("directs", "Direct messages", rows));
    }
    arrange($("place-list"), sections);
    write($("my-name"), state.me ? state.me.global_name ?? state.me.username : "");
    const unread = this.all().filter((channel) => standsOut(state, channel));
    const mentions = unread.reduce((sum, channel) => sum + state.reads.of(channel.id).mentions.size, 0);
    $("show-places").classList.toggle("has-unread", unread.length > 0);
    const open = state.open && state.channel(state.open);
    const place = open ? ` ${state.label(open)} ·` : "";
    document.title = `${mentions > 0 ? `(${mentions})` : unread.length > 0 ? "•" : ""}${place} Seawall chat`.trim();
  }

  /** Every channel, as listed. */
  all() {
    return [...this.#state.directList(), ...[...this.#state.guilds.values()].flatMap((guild) => this.#channels(guild))];
  }

  #channels(guild) {
    return outline(this.#state, guild).filter((channel) => channel.type !== CATEGORY);
  }

  #guild(guild) {
    const current = () => this.#state.guilds.get(guild.id);
    const rows = outline(this.#state, guild).filter((channel) => isListed(this.#app, channel)).map((channel) => channel.type === CATEGORY
      ? this.#kept.get(`category ${channel.id} ${channel.name}`, () => categoryRow(this.#app, channel))
      : this.#row(channel, signOf(guild, channel), channel.name, isPrivate(guild, channel)));
    const more = this.#kept.get(`menu ${guild.id}`, () => el("button", {
      type: "button", className: "quiet guild-menu", textContent: "⋯", ariaLabel: "Guild menu", onclick: () => openMenu("guild", current().name, current()),
    }));
    const invite = this.#kept.get(`invite ${guild.id}`, () => el("button", {
      type: "button",
      className: "quiet",
      textContent: "Invite",
      onclick: () => invitePeople(this.#app, current()),
    }));
    invite.hidden = !inviteChannel(this.#state, guild);
    invite.setAttribute("aria-label", `Invite people to ${guild.name}`);
    return this.#section(`guild ${guild.id}`, guild.name, rows, invite, more);
  }

  #section(key, name, rows, ...buttons) {
    const section = this.#kept.get(key, () =>
      el("section", {}, el("div", { className: "section-head" }, el("h2")), el("ul")));
    const [head, list] = section.children;
    write(head.firstElementChild, name);
    arrange(head, [head.firstElementChild, ...buttons]);
    arrange(list, rows);
    return section;
  }

  #row(channel, sign, name, isLocked = false) {
    const row = this.#kept.get(`channel ${channel.id} ${isLocked}`, () => el("li", {}, el("button", {
      type: "button",
      className: "place",
      data: { channel: channel.id },
      onclick: () => this.#app.open(channel.id),
      oncontextmenu: atPointer(() => openChannelMenu(this.#state, channel.id)),
    }, el("span", { className: "sign", attrs: { "aria-hidden": "true" } }, sign),
    el("span", { className: "name" }), el("span", { className: "mark" }), el("span", { className: "unseen" }))));
    const [button] = row.children;
    const unread = standsOut(this.#state, channel);
    const isMuted = button.classList.toggle("muted", this.#state.isMuted(channel));
    write(button.children[1], name);
    const mentions = this.#state.reads.of(channel.id).mentions.size;
    write(button.children[2], mentions > 99 ? "99+" : `${mentions || ""}`);
    const notes = [mentions > 0 && "for you", unread && "unread", isLocked && "private", isMuted && "muted"];
    write(button.children[3], notes.filter(Boolean).join(", "));
    button.classList.toggle("unread", unread);
    if (channel.id === (this.#state.thread ?? this.#state.open)) button.setAttribute("aria-current", "page");
    else button.removeAttribute("aria-current");
    return row;
  }
}
