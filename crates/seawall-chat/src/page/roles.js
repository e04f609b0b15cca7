// A guild's roles: their permissions, their order, and which members have them.

import { Listing, change, fullName, rowMenu } from "./listing.js";
import { ALL_PERMISSIONS, byRank, can, has, labelOf, labelsOf, outranks, withBit } from "./permissions.js";
import { checkbox, fieldGroup, hint, nameField, tools } from "./settings.js";
import { button, confirmLoss, dialog } from "./widgets.js";

/** @import { Items } from "./menus.js" */
/** @import { App, Guild, Member, Role, User } from "./types.js" */

/** Highest first. @param {App} app @param {Guild} guild */
async function loadRoles(app, guild) {
  /** @type {Role[]} */
  const roles = await app.api.call("GET", `/guilds/${guild.id}/roles`);
  return roles.sort(byRank);
}

/** @param {App} app @param {Guild} guild @param {Role} role */
const isAssignable = (app, guild, role) => role.id !== guild.id && outranks(app.state.me.id, guild, role);

/** @param {App} app @param {Guild} guild */
export function roleList(app, guild) {
  /** @type {Listing<Role>} */
  const list = new Listing({
    load: () => loadRoles(app, guild),
    row: (role) => ({
      id: role.id,
      title: role.name,
      details: [has(role.permissions, "admin") ? labelOf("admin") : labelsOf(role.permissions) || "No permissions of its own"],
      button: rowMenu(role.name, roleItems(app, guild, role, list.items)),
    }),
    empty: "No roles.",
  });
  const note = hint("Members have the permissions of all their roles, and can manage only what is below their highest role.");
  return [tools(note, button("Create a role", () => editRole(app, guild), "primary")), list.node];
}

/** @param {App} app @param {Guild} guild @param {Role} role @param {Role[]} roles @returns {Items} */
function roleItems(app, guild, role, roles) {
  const edit = { label: "Edit", action: () => editRole(app, guild, role) };
  if (!isAssignable(app, guild, role)) return [role.id === guild.id && edit];

  const movable = roles.filter((one) => isAssignable(app, guild, one));
  const warning = "Its members lose its permissions, and the private channels that it opened. This cannot be undone.";
  const remove = () => change(app, "DELETE", `/guilds/${guild.id}/roles/${role.id}`);
  return [
    edit,
    role !== movable[0] && { label: "Move up", action: () => move(app, guild, role, -1) },
    role !== movable.at(-1) && { label: "Move down", action: () => move(app, guild, role, 1) },
    { label: "Delete", action: () => confirmLoss(`Delete the role ${role.name}?`, warning, "Delete", remove), isDestructive: true },
  ];
}

/** New roles share position 1, so swapping two positions is not enough. @param {App} app @param {Guild} guild @param {Role} role @param {number} step */
async function move(app, guild, role, step) {
  const order = (await loadRoles(app, guild)).map(({ id }) => id).filter((id) => id !== guild.id);
  const others = order.filter((id) => id !== role.id);
  others.splice(Math.max(order.indexOf(role.id) + step, 0), 0, role.id);

  const positions = others.map((id, index) => ({ id, position: others.length - index }));
  await change(app, "PATCH", `/guilds/${guild.id}/roles`, positions);
}

/** @param {App} app @param {Guild} guild @param {Role} [role] none to create one */
function editRole(app, guild, role) {
  const before = role?.permissions ?? "0";
  const editable = ALL_PERMISSIONS.filter((name) => can(app.state.me.id, guild, null, name));
  const boxes = ALL_PERMISSIONS.map((name) => checkbox(labelOf(name), name, has(before, name), !editable.includes(name)));
  const settings = role?.id === guild.id ? [hint("Every member has these permissions.")]
    : [nameField(role?.name), checkbox("Anyone can mention this role", "mentionable", Boolean(role?.mentionable))];

  const box = dialog(role ? `Edit ${role.name}` : "Create a role", [...settings, fieldGroup("Permissions", boxes)], "Save", async (values) => {
    const path = `/guilds/${guild.id}/roles${role ? `/${role.id}` : ""}`;

    // Only the boxes that the user changed are applied. That keeps another manager's edit, and bits that have no box.
    /** @type {{permissions: string}} */
    let { permissions } = role ? await app.api.call("GET", path) : { permissions: before };
    for (const name of editable) {
      const isChecked = name in values;
      if (isChecked !== has(before, name)) permissions = withBit(permissions, name, isChecked);
    }
    await change(app, role ? "PATCH" : "POST", path, { name: values.name, mentionable: "mentionable" in values, permissions });
  });
  box.classList.add("wide");
}

/** @param {App} app @param {Guild} guild @param {User} user */
export async function assignRoles(app, guild, user) {
  const path = `/guilds/${guild.id}/members/${user.id}`;
  const title = `Roles of ${fullName(user)}`;
  const roles = (await loadRoles(app, guild)).filter(({ id }) => id !== guild.id);
  if (roles.length === 0) return dialog(title, ["This guild has no roles yet. Create one under Guild settings, Roles."]);

  /** @type {Member} */
  const member = await app.api.call("GET", path);
  const held = new Set(member.roles);
  const editable = roles.filter((role) => isAssignable(app, guild, role));
  const boxes = roles.map((role) => checkbox(role.name, role.id, held.has(role.id), !editable.includes(role)));

  return dialog(title, [fieldGroup("Roles", boxes)], "Save", async (values) => {
    const added = editable.map(({ id }) => id).filter((id) => id in values && !held.has(id));
    const removed = editable.map(({ id }) => id).filter((id) => !(id in values) && held.has(id));

    /** @type {Member} */
    const latest = await app.api.call("GET", path);
    await change(app, "PATCH", path, { roles: [...new Set([...latest.roles, ...added])].filter((id) => !removed.includes(id)) });
  });
}
