// Who can see a channel or category, and what each role or member may do in it.

import { el } from "./dom.js";
import { Listing, change, fullName, rowMenu } from "./listing.js";
import { CHANNEL_PERMISSIONS, byRank, can, has, isPrivate, labelOf, labelsOf, withBit } from "./permissions.js";
import { findMember, findMembers, pick, userRow } from "./picker.js";
import { fieldGroup, hint, listDialog, select, tools } from "./settings.js";
import { button, confirmLoss, dialog } from "./widgets.js";

/** @import { Row } from "./listing.js" */
/** @import { Permission } from "./permissions.js" */
/** @import { App, Channel, Guild, Overwrite } from "./types.js" */
/** @typedef {Pick<Overwrite, "id" | "type">} Target */

const ROLE = 0;
const MEMBER = 1;
/** @type {[string, string][]} */
const SETTINGS = [["Default", "default"], ["✓ Allow", "allow"], ["✕ Deny", "deny"]];

/** @param {Target} target @returns {Overwrite} */
const empty = (target) => ({ ...target, allow: "0", deny: "0" });

/** @param {Overwrite} overwrite @param {Permission} name */
function settingOf({ allow, deny }, name) {
  if (has(allow, name)) return "allow";
  return has(deny, name) ? "deny" : "default";
}

/** @param {Overwrite} overwrite @param {[Permission, string]} edit @returns {Overwrite} */
function edited(overwrite, [name, setting]) {
  return { ...overwrite, allow: withBit(overwrite.allow, name, setting === "allow"), deny: withBit(overwrite.deny, name, setting === "deny") };
}

/** The overwrites of a new channel that only its creator can see. @param {string} creator @param {Guild} guild */
export function privateTo(creator, guild) {
  return [edited(empty({ id: guild.id, type: ROLE }), ["view", "deny"]), edited(empty({ id: creator, type: MEMBER }), ["view", "allow"])];
}

/** Equal for a category and the channels that follow it. @param {Channel} channel */
export function overwritesKey({ permission_overwrites: overwrites = [] }) {
  return overwrites.filter(({ allow, deny }) => allow !== "0" || deny !== "0").map(({ id, allow, deny }) => `${id} ${allow} ${deny}`).sort().join();
}

export class PermissionsDialog {
  #app;
  #guild;
  #channel;
  #label;
  #summary = el("p", { role: "status" });
  #privacy = button("", () => isPrivate(this.#guild, this.#channel) ? this.#confirmPublic() : this.#makePrivate());
  #sync = button("Sync with category", () => this.#confirmSync());

  /** @param {App} app @param {Guild} guild @param {Channel} channel */
  constructor(app, guild, channel) {
    this.#app = app;
    this.#guild = guild;
    this.#channel = channel;
    this.#label = app.state.label(channel);
  }

  open() {
    const list = new Listing({ load: () => this.#load(), row: (overwrite) => this.#row(overwrite), empty: "" });
    const add = button("Add roles or members", () => this.#add(), "primary");
    this.#drawSummary();
    listDialog(`Permissions of ${this.#label}`, [this.#summary, tools(add, this.#privacy, this.#sync), list.node]);
  }

  async #read() {
    this.#channel = /** @type {Channel} */ (await this.#app.api.call("GET", `/channels/${this.#channel.id}`));
    this.#guild = this.#app.state.guilds.get(this.#guild.id) ?? this.#guild;
    return this.#channel.permission_overwrites ?? [];
  }

  async #load() {
    const overwrites = await this.#read();
    for (const { id, type } of overwrites) if (type === MEMBER) await findMember(this.#app, this.#guild, id);
    this.#drawSummary();

    const everyone = overwrites.find(({ id }) => id === this.#guild.id) ?? empty({ id: this.#guild.id, type: ROLE });
    const others = overwrites.filter((one) => one !== everyone);
    return [everyone, ...others.sort((a, b) => a.type - b.type || this.#nameOf(a).localeCompare(this.#nameOf(b)))];
  }

  #drawSummary() {
    const { channels } = this.#guild;
    const isLocked = isPrivate(this.#guild, this.#channel);
    const category = channels.get(this.#channel.parent_id ?? "");
    const isSynced = category && overwritesKey(category) === overwritesKey(this.#channel);

    // Both sides come from the gateway, which can lag behind the response that `#channel` holds.
    const key = overwritesKey(channels.get(this.#channel.id) ?? this.#channel);
    const unsynced = [...channels.values()].filter((one) => one.parent_id === this.#channel.id && !one.thread_metadata && overwritesKey(one) !== key);

    this.#summary.textContent = [
      isLocked ? "Private: only those allowed below, the owner and administrators can see it." : "Public: every member can see it, unless denied below.",
      isSynced && `It follows ${category.name} until you change something here.`,
      unsynced.length > 0 && `These channels do not follow it: ${unsynced.map((one) => `#${one.name}`).join(", ")}.`,
    ].filter(Boolean).join(" ");
    this.#privacy.textContent = isLocked ? "Make public" : "Make private";
    this.#sync.hidden = !category || Boolean(isSynced);
  }

  /** @param {Target} target */
  #nameOf({ id }) {
    const member = this.#guild.members.get(id);
    return member ? fullName(member.user, member.nick) : this.#guild.roles.get(id)?.name ?? id;
  }

  /** @param {Overwrite} overwrite @returns {Row} */
  #row(overwrite) {
    const title = this.#nameOf(overwrite);
    const allowed = labelsOf(overwrite.allow);
    const denied = labelsOf(overwrite.deny);
    const remove = () => confirmLoss(`Remove ${title}?`, `What is allowed and denied to ${title} in ${this.#label} no longer applies.`, "Remove",
      () => this.#remove(overwrite));
    return {
      id: overwrite.id,
      title,
      badges: [overwrite.type === ROLE && "role"],
      details: [allowed && `Allowed: ${allowed}`, denied && `Denied: ${denied}`, !allowed && !denied && "Nothing allowed or denied here"],
      button: rowMenu(title, [
        { label: "Edit", action: () => this.#edit(overwrite) },
        overwrite.id !== this.#guild.id && { label: "Remove", action: remove, isDestructive: true },
      ]),
    };
  }

  /** Those already added keep their rows, or a double click would also admit the next in the list. @param {string} query */
  async #candidates(query) {
    const overwrites = await this.#read();
    const isLocked = isPrivate(this.#guild, this.#channel);
    const added = new Set(overwrites.filter(({ allow }) => !isLocked || has(allow, "view")).map(({ id }) => id));

    const roles = [...this.#guild.roles.values()].sort(byRank)
      .filter(({ id, name }) => id !== this.#guild.id && name.toLowerCase().includes(query.toLowerCase()));
    const members = await findMembers(this.#app, this.#guild, query);
    const rows = [...roles.map(({ id, name }) => ({ id, title: name, badges: ["role"] })), ...members.map(userRow)];
    return rows.map((row) => added.has(row.id) ? { ...row, badges: [...row.badges ?? [], "added"], button: undefined } : row);
  }

  #add() {
    pick(`Add to ${this.#label}`, "Add", (query) => this.#candidates(query), ({ id }) => {
      // In a public channel, an allowance would go unnoticed until the channel is made private.
      const setting = isPrivate(this.#guild, this.#channel) ? "allow" : "default";
      return this.#set({ id, type: this.#guild.roles.has(id) ? ROLE : MEMBER }, [["view", setting]]);
    });
  }

  /** @param {Overwrite} overwrite */
  #edit(overwrite) {
    const fields = CHANNEL_PERMISSIONS.map((name) => {
      const choice = select(labelOf(name), name, SETTINGS, settingOf(overwrite, name));
      choice.control.disabled = !this.#app.state.can(this.#channel, name);
      return choice;
    });
    const note = hint("A member's setting wins over a role's, and a role's over @everyone's. Between roles, Allow wins.");
    const box = dialog(`${this.#nameOf(overwrite)} in ${this.#label}`, [note, fieldGroup("Permissions", fields)], "Save", (values) => {
      const changed = CHANNEL_PERMISSIONS.filter((name) => name in values && values[name] !== settingOf(overwrite, name));
      return this.#set(overwrite, changed.map((name) => [name, values[name]]));
    });
    box.classList.add("wide");
  }

  async #makePrivate() {
    await this.#set({ id: this.#app.state.me.id, type: MEMBER }, [["view", "allow"]]);
    await this.#set({ id: this.#guild.id, type: ROLE }, [["view", "deny"]]);
  }

  #confirmPublic() {
    const setting = can("", this.#guild, null, "view") ? "default" : "allow";
    confirmLoss(`Make ${this.#label} public?`, "Every member can then read all that was ever written in it.", "Make public",
      () => this.#set({ id: this.#guild.id, type: ROLE }, [["view", setting]]));
  }

  #confirmSync() {
    const warning = "Its own permissions are replaced by the category's. Everyone who can see the category can then read its history.";
    confirmLoss(`Sync ${this.#label} with its category?`, warning, "Sync",
      () => change(this.#app, "PATCH", `/guilds/${this.#guild.id}/channels`, [{ id: this.#channel.id, lock_permissions: true }]));
  }

  /** Applies edits to the overwrite as it is now, which keeps another manager's changes. @param {Target} target @param {[Permission, string][]} edits */
  async #set({ id, type }, edits) {
    const overwrites = await this.#read();
    const next = edits.reduce(edited, overwrites.find((one) => one.id === id) ?? empty({ id, type }));
    this.#checkOwnAccess([...overwrites.filter((one) => one.id !== id), next]);
    await change(this.#app, "PUT", `/channels/${this.#channel.id}/permissions/${id}`, next);
  }

  /** @param {Target} target */
  async #remove({ id }) {
    this.#checkOwnAccess((await this.#read()).filter((one) => one.id !== id));
    await change(this.#app, "DELETE", `/channels/${this.#channel.id}/permissions/${id}`);
  }

  /** @param {Overwrite[]} overwrites */
  #checkOwnAccess(overwrites) {
    const { state } = this.#app;
    if (state.can(this.#channel, "roles") && !state.can({ ...this.#channel, permission_overwrites: overwrites }, "roles")) {
      throw new Error("That would lock you out. First allow it for yourself or one of your roles.");
    }
  }
}
