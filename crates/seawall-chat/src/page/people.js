// The list on the right: who is here, who is away. Each is a button that opens a menu.

import { $, Kept, arrange, avatar, el, nameOf, write } from "./dom.js";
import { atPointer, openMenu } from "./menus.js";
import { can } from "./permissions.js";

/** People drawn; a guild can have more of them than anybody scrolls through. */
const DRAWN_MAX = 300;

export class People {
  #state;
  #kept = new Kept();

  constructor(state) {
    this.#state = state;
  }

  draw() {
    this.#kept.begin();
    const everyone = this.#everyone().sort((a, b) => a.name.localeCompare(b.name));
    const here = everyone.filter((person) => person.status !== "offline");
    const away = everyone.filter((person) => person.status === "offline");
    const sections = [["Online", here.slice(0, DRAWN_MAX)], ["Offline", away.slice(0, DRAWN_MAX - here.length)]];
    const drawn = sections.filter(([, people]) => people.length > 0).map(([name, people]) =>
      this.#section(name, name === "Online" ? here.length : away.length, people));
    const rest = this.#count(everyone) - drawn.reduce((sum, section) => sum + section.lastChild.children.length, 0);
    if (rest > 0) drawn.push(el("p", { className: "hint", textContent: `and ${rest} more` }));
    arrange($("member-list"), drawn);
  }

  #count(everyone) {
    const guild = this.#state.guildOf(this.#state.open);
    // A large guild's offline members are not loaded. They count where a member without roles would.
    const isPublic = guild && can("", guild, this.#state.channel(this.#state.open), "view");
    return everyone.length + (isPublic ? Math.max(guild.count - guild.members.size, 0) : 0);
  }

  #everyone() {
    const state = this.#state;
    if (!state.me || !state.open) return [];
    const guild = state.guildOf(state.open);
    const users = guild
      ? [...guild.members.values()].map((member) => member.user).filter((user) => can(user.id, guild, state.channel(state.open), "view"))
      : [state.me, ...(state.channel(state.open)?.recipients ?? []).filter((user) => user.id !== state.me.id)];
    return users.map((user) => ({
      user,
      name: guild?.members.get(user.id)?.nick ?? nameOf(user),
      status: state.presence(user.id),
    }));
  }

  #section(name, count, people) {
    const section = this.#kept.get(name, () =>
      el("section", {}, el("div", { className: "section-head" }, el("h2")), el("ul")));
    write(section.querySelector("h2"), `${name} – ${count}`);
    arrange(section.lastChild, people.map((person) => this.#row(person)));
    return section;
  }

  #row({ user, name, status }) {
    const mine = user.id === this.#state.me.id;
    const menu = () => {
      const current = this.#state.current(this.#state.open, user);
      openMenu("member", `@${current.username}`, { user: current, guild: this.#state.guildOf(this.#state.open) });
    };
    const row = this.#kept.get(`${user.id} ${user.avatar}`, () => el("li", {}, el("button", {
      type: "button",
      className: "person",
      data: { user: user.id },
      ariaHasPopup: "menu",
      onclick: menu,
      oncontextmenu: atPointer(menu),
    }, avatar(user), el("span", { className: "name" }),
    user.bot ? el("span", { className: "badge", textContent: "bot" }) : null, el("span", { className: "unseen" }))));
    const [button] = row.children;
    button.dataset.status = status;
    write(button.children[1], mine ? `${name} (you)` : name);
    write(button.lastChild, status);
    return row;
  }
}
