// The dialog that holds a guild's lists. Each user sees the sections that their permissions open.

import { auditLog } from "./audit-log.js";
import { inviteList } from "./invites.js";
import { banList, memberList } from "./members.js";
import { addMenuItems } from "./menus.js";
import { can } from "./permissions.js";
import { roleList } from "./roles.js";
import { sectionsDialog } from "./settings.js";
import { webhookList } from "./webhooks.js";

/** @import { Permission } from "./permissions.js" */
/** @import { App, Guild } from "./types.js" */

/** @type {{label: string, anyOf: Permission[], draw: (app: App, guild: Guild) => Node[]}[]} */
const SECTIONS = [
  { label: "Members", anyOf: ["guild", "roles", "nicknames", "timeout", "kick", "ban"], draw: memberList },
  { label: "Roles", anyOf: ["roles"], draw: roleList },
  { label: "Invites", anyOf: ["guild"], draw: inviteList },
  { label: "Bans", anyOf: ["ban"], draw: banList },
  { label: "Webhooks", anyOf: ["webhooks"], draw: webhookList },
  { label: "Audit log", anyOf: ["audit"], draw: auditLog },
];

/** @param {App} app */
export function install(app) {
  const { state } = app;
  const sectionsOf = (/** @type {Guild} */ guild) => SECTIONS
    .filter(({ anyOf }) => anyOf.some((name) => can(state.me.id, guild, null, name)))
    .map(({ label, draw }) => ({ label, draw: () => draw(app, state.guilds.get(guild.id) ?? guild) }));

  /** @type {{id: string, box: HTMLDialogElement, redraw: () => void} | undefined} */
  let shown;
  addMenuItems("guild", (guild) => {
    const sections = sectionsOf(guild);
    const action = () => { shown = { id: guild.id, ...sectionsDialog(`Settings of ${guild.name}`, sections) }; };
    return [sections.length > 0 && { label: "Guild settings", action }];
  });

  // A new session replaces the guild's state, and a new owner changes what the user may do.
  for (const type of ["GUILD_CREATE", "GUILD_UPDATE", "GUILD_DELETE"]) {
    app.on(type, (/** @type {{id: string}} */ { id }) => {
      if (shown?.id !== id || !shown.box.open) return;
      const guild = state.guilds.get(id);
      if (guild && sectionsOf(guild).length > 0) shown.redraw();
      else shown.box.close();
    });
  }
}
