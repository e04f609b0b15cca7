// Group DMs: creating one, and changing its name and its people.

import { $, el, nameOf } from "./dom.js";
import { addMenuItems } from "./menus.js";
import { PeoplePicker } from "./people-picker.js";
import { button, confirmLoss, dialog, field } from "./widgets.js";

/** @import { App, Channel, User } from "./types.js" */
/** @typedef {{channel_id: string, user: User}} RecipientEvent */

const GROUP = 3;
const PEOPLE_MAX = 10;
const NAME_MAX = 100;

/** @param {App} app */
export function install(app) {
  const { state } = app;
  const start = Object.assign(button("New group message", () => create(app)), { id: "new-group" });
  $("create").parentElement?.before(el("div", { className: "row" }, start));

  app.on("CHANNEL_RECIPIENT_ADD", (/** @type {RecipientEvent} */ event) => setRecipient(app, event, true));
  app.on("CHANNEL_RECIPIENT_REMOVE", (/** @type {RecipientEvent} */ event) => setRecipient(app, event, false));

  addMenuItems("channel", (group) => group.type !== GROUP ? [] : [
    state.usersIn(group.id).length < PEOPLE_MAX && { label: "Add people", action: () => add(app, group) },
    { label: "Rename", action: () => rename(app, group) },
    { label: "Leave the group", action: () => leave(app, group), isDestructive: true },
  ]);
  addMenuItems("member", ({ user }) => {
    const group = state.channel(state.open);
    const canRemove = group?.type === GROUP && group.owner_id === state.me.id && group.recipients?.some(({ id }) => id === user.id);
    return [canRemove && { label: "Remove from the group", action: () => remove(app, group, user), isDestructive: true }];
  });
}

/** @param {App} app @param {RecipientEvent} event @param {boolean} isRecipient */
function setRecipient({ state }, { channel_id: id, user }, isRecipient) {
  const others = state.directs.get(id)?.recipients?.filter((other) => other.id !== user.id);
  if (others) state.apply("CHANNEL_UPDATE", { id, recipients: isRecipient ? [...others, user] : others });
}

/** @param {PeoplePicker} picker @param {User[]} present */
function chosenIn(picker, present) {
  const ids = picker.chosen();
  if (ids.length === 0) throw new Error("Choose at least one person.");
  if (present.length + ids.length > PEOPLE_MAX) throw new Error(`A group can have ${PEOPLE_MAX} people, including you.`);
  return ids;
}

/** @param {App} app */
function create(app) {
  const present = [app.state.me];
  const picker = new PeoplePicker(app, present);
  dialog("New group message", picker.nodes, "Create", async () => {
    /** @type {Channel} */
    const channel = await app.api.call("POST", "/users/@me/channels", { recipients: chosenIn(picker, present) });
    app.state.apply("CHANNEL_CREATE", channel);
    app.open(channel.id);
  });
}

/** @param {App} app @param {Channel} group */
function add(app, group) {
  const present = app.state.usersIn(group.id);
  const picker = new PeoplePicker(app, present);
  dialog("Add people", ["They can read all earlier messages.", ...picker.nodes], "Add", async () => {
    for (const id of chosenIn(picker, present)) await app.api.call("PUT", `/channels/${group.id}/recipients/${id}`, {});
  });
}

/** @param {App} app @param {Channel} group */
function rename({ api }, group) {
  const name = field("Name", "name", { value: group.name ?? "", maxLength: NAME_MAX });
  dialog("Rename the group", [name], "Save", (values) => api.call("PATCH", `/channels/${group.id}`, values));
}

/** @param {App} app @param {Channel} group */
function leave({ api, state }, group) {
  const warning = group.recipients?.length
    ? "You can no longer read its messages, unless someone adds you again."
    : "You are the last person in it, so all its messages are deleted.";
  confirmLoss(`Leave ${state.label(group)}?`, warning, "Leave", () => api.call("DELETE", `/channels/${group.id}`));
}

/** @param {App} app @param {Channel} group @param {User} user */
function remove({ api }, group, user) {
  const path = `/channels/${group.id}/recipients/${user.id}`;
  confirmLoss(`Remove ${nameOf(user)}?`, "They can no longer read the group's messages.", "Remove", () => api.call("DELETE", path));
}
