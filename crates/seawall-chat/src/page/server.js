// Server administration: all accounts, and who may create guilds and bots.

import { botItems } from "./bots.js";
import { $, el } from "./dom.js";
import { Listing, PAGE, change, dateOf, fullName, rowMenu } from "./listing.js";
import { addMenuItems } from "./menus.js";
import { pick, userRow } from "./picker.js";
import { listDialog, select, tools } from "./settings.js";
import { button, confirmLoss, dialog, showLink } from "./widgets.js";

/** @import { Row } from "./listing.js" */
/** @import { Items } from "./menus.js" */
/** @import { App, User } from "./types.js" */
/** @typedef {{administrator: boolean, can_create_guilds: boolean, can_create_bots: boolean, guild_creation: string, bot_creation: string}} Server */
/** @typedef {User & {created_at: string, deactivated_at: string | null, administrator: boolean, owner_id: string | null}} Account */

/** @type {[string, string][]} */
const ALLOWED = [["Everyone", "everyone"], ["Server administrators", "administrators"]];

/** @param {User} user */
const pathOf = (user) => `/server/users/${user.id}`;

/** @param {App} app */
export function install(app) {
  let isAdministrator = false;

  // No event announces a change, so this is also read when the account menu opens. After an error the last answer stands.
  const refresh = () => app.api.call("GET", "/server").then((response) => {
    const server = /** @type {Server} */ (response);
    isAdministrator = server.administrator;
    $("my-name").title = isAdministrator ? "Your account, and server administration" : "Your account";
    $("create").hidden = !server.can_create_guilds;
    app.redraw();
  }, () => {});

  app.on("READY", refresh);
  $("my-name").addEventListener("click", refresh);
  addMenuItems("account", () => [isAdministrator && { label: "Server administration", action: () => openAccounts(app) }]);
}

/** @param {App} app @param {string} query @param {User} [last] @returns {Promise<Account[]>} */
function findAccounts(app, query, last) {
  return app.api.call("GET", `/server/users?limit=${PAGE}&after=${last?.id ?? 0}&query=${encodeURIComponent(query)}`);
}

/** @param {App} app */
function openAccounts(app) {
  /** The accounts seen so far, and the bots' owners. @type {Map<string, User>} */
  const users = new Map();
  /** @type {Listing<Account>} */
  const list = new Listing({
    async load(last, query) {
      const page = await findAccounts(app, query, last);
      for (const account of page) users.set(account.id, account);
      for (const { id, owner_id: owner } of page) {
        if (!owner || users.has(owner)) continue;
        /** @type {{owner: User}} */
        const application = await app.api.call("GET", `/applications/${id}`);
        users.set(application.owner.id, application.owner);
      }
      return page;
    },
    row: (account) => accountRow(app, account, users.get(account.owner_id ?? "")),
    empty: "No account has such a name.",
    isPaged: true,
  });
  listDialog("Server administration", [tools(list.searchField("Search accounts"), button("Server settings", () => editSettings(app), "primary")), list.node]);
}

/** @param {App} app */
async function editSettings(app) {
  /** @type {Server} */
  const server = await app.api.call("GET", "/server");
  const fields = [
    select("Who can create guilds", "guild_creation", ALLOWED, server.guild_creation),
    select("Who can create bots", "bot_creation", ALLOWED, server.bot_creation),
  ];
  dialog("Server settings", fields, "Save", (values) => app.api.call("PATCH", "/server", values));
}

/** @param {App} app @param {Account} account @param {User} [owner] @returns {Row} */
function accountRow(app, account, owner) {
  return {
    ...userRow({ user: account }),
    badges: [account.bot && "bot", account.administrator && "administrator", account.deactivated_at && "deactivated"],
    details: [`Created ${dateOf(account.created_at)}`, account.bot && (owner ? `Owned by ${fullName(owner)}` : "No owner")],
    button: rowMenu(`@${account.username}`, accountItems(app, account)),
  };
}

/** @param {App} app @param {Account} account @returns {Items} */
function accountItems(app, account) {
  if (account.id === app.state.me.id) return [];
  const setRole = () => change(app, "PATCH", pathOf(account), { administrator: !account.administrator });
  const demote = account.administrator && { label: "Remove as administrator", action: setRole };
  const transfer = account.bot && { label: "Change owner", action: () => changeOwner(app, account) };
  if (account.deactivated_at) return [{ label: "Reactivate", action: () => reactivate(app, account) }, demote, transfer];

  const lockOut = { label: "Deactivate", action: () => deactivate(app, account), isDestructive: true };
  if (account.bot) return [transfer, lockOut, ...botItems(app, account)];

  const warning = "They can then deactivate anyone, and open anyone's account by resetting its password.";
  const promote = () => confirmLoss(`Make ${fullName(account)} an administrator?`, warning, "Make administrator", setRole);
  return [{ label: "Reset password", action: () => resetPassword(app, account) }, demote || { label: "Make administrator", action: promote }, lockOut];
}

/** @param {App} app @param {Account} account */
function resetPassword(app, account) {
  const warning = "You get a link to pass on. Anyone who has it can choose a new password and open the account.";
  dialog(`Reset the password of ${fullName(account)}?`, [warning], "Create link", async () => {
    /** @type {{path: string, expires_in: number}} */
    const link = await app.api.call("POST", `${pathOf(account)}/password-reset`, {});
    showLink(`Reset link for ${account.username}`, `Works once, until ${dateOf(Date.now() + link.expires_in * 1000)}`, location.origin + link.path);
  });
}

/** @param {App} app @param {Account} account */
function deactivate(app, account) {
  const warning = "The account is logged out everywhere and locked, with its bots. Its messages stay, and you can reactivate it.";
  confirmLoss(`Deactivate ${fullName(account)}?`, warning, "Deactivate", async () => {
    /** @type {{webhooks: {name: string, channel_id: string}[], bots: User[]}} */
    const { webhooks, bots } = await change(app, "POST", `${pathOf(account)}/deactivate`, {});
    const names = webhooks.map(({ name, channel_id: id }) => `${name} in #${app.state.channel(id)?.name ?? id}`);
    const notes = [
      bots.length > 0 ? el("p", {}, `These bots were deactivated too: ${bots.map((bot) => bot.username).join(", ")}.`) : null,
      names.length > 0 ? el("p", {}, `These webhooks work until a guild's manager deletes them: ${names.join(", ")}.`) : null,
    ];
    if (notes.some(Boolean)) dialog(`${account.username} is deactivated`, notes);
  });
}

/** @param {App} app @param {Account} account */
function reactivate(app, account) {
  const note = account.bot ? "The bot then needs a new token." : "They can log in again, with the guilds and roles that they had. Their bots stay deactivated.";
  dialog(`Reactivate ${fullName(account)}?`, [note], "Reactivate", () => change(app, "POST", `${pathOf(account)}/reactivate`, {}));
}

/** @param {App} app @param {Account} bot */
function changeOwner(app, bot) {
  const find = async (/** @type {string} */ query) => {
    const people = (await findAccounts(app, query)).filter((one) => !one.bot && !one.deactivated_at && one.id !== bot.owner_id);
    return people.map((user) => userRow({ user }));
  };
  pick(`New owner of ${bot.username}`, "Choose", find, ({ id, title }, box) => {
    box.close();
    dialog(`Give ${bot.username} to ${title}?`, ["A transfer does not reset its token."], "Transfer",
      () => change(app, "PATCH", pathOf(bot), { owner_id: id }));
  });
}
