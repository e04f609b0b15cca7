// The list on the left: direct messages, then each guild with its channels.

import { $, Kept, arrange, el, write } from "./dom.js";

export class Places {
  #state;
  #act;
  #kept = new Kept();

  /** `act` has `open(channel)`, `invite(guild)` and `menu(guild)`. */
  constructor(state, act) {
    this.#state = state;
    this.#act = act;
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
    const unread = this.all().filter((channel) => state.isUnread(channel));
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
    return this.#state.textChannels(guild).flatMap((channel) => [channel, ...this.#state.threads(guild, channel)]);
  }

  #guild(guild) {
    const rows = this.#channels(guild).map((channel) => this.#row(channel, channel.thread_metadata ? "└" : "#", channel.name));
    const more = this.#kept.get(`menu ${guild.id}`, () => el("button", {
      type: "button", className: "quiet guild-menu", textContent: "⋯", ariaLabel: "Guild menu", onclick: () => this.#act.menu(guild.id),
    }));
    const invite = this.#kept.get(`invite ${guild.id}`, () => el("button", {
      type: "button",
      className: "quiet",
      textContent: "Invite",
      onclick: () => this.#act.invite(guild.id),
    }));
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

  #row(channel, sign, name) {
    const row = this.#kept.get(`channel ${channel.id}`, () => el("li", {}, el("button", {
      type: "button",
      className: "place",
      data: { channel: channel.id },
      onclick: () => this.#act.open(channel.id),
    }, el("span", { className: "sign", textContent: sign, attrs: { "aria-hidden": "true" } }),
    el("span", { className: "name" }), el("span", { className: "mark" }))));
    const [button] = row.children;
    const unread = this.#state.isUnread(channel);
    write(button.children[1], name);
    const mentions = this.#state.reads.of(channel.id).mentions.size;
    write(button.children[2], mentions > 99 ? "99+" : `${mentions || ""}`);
    button.ariaLabel = `${name}${unread ? ", unread" : ""}${mentions > 0 ? `, ${mentions} for you` : ""}`;
    button.classList.toggle("unread", unread);
    if (channel.id === this.#state.open) button.setAttribute("aria-current", "page");
    else button.removeAttribute("aria-current");
    return row;
  }
}
