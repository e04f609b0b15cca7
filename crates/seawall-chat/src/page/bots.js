// The bots that the user owns, and adding a bot to a guild.

import { Listing, change, rowMenu } from "./listing.js";
import { addMenuItems } from "./menus.js";
import { can } from "./permissions.js";
import { hint, listDialog, nameField, select, tools } from "./settings.js";
import { button, confirmLoss, dialog, field, showLink } from "./widgets.js";

/** @import { Row } from "./listing.js" */
/** @import { Items } from "./menus.js" */
/** @import { Server } from "./server.js" */
/** @import { ApiError, App, Guild, User } from "./types.js" */
/** @typedef {{id: string, bot: User, bot_public: boolean}} Application */

const NAME_MAX = 32;
const MISSING_PERMISSIONS = 50_013;
const ACCESS = "The bot, and so its owner, can read every channel that all members can. Give it roles like any member.";

/** @param {App} app */
export function install(app) {
  addMenuItems("account", (me) => [!me.bot && { label: "Your bots", action: () => openBots(app) }]);
  addMenuItems("guild", (guild) => [can(app.state.me.id, guild, null, "guild") && { label: "Add a bot", action: () => chooseBot(app, guild) }]);
}

/** @param {App} app */
async function openBots(app) {
  /** @type {Server} */
  const server = await app.api.call("GET", "/server");
  /** @type {Listing<Application>} */
  const list = new Listing({ load: () => app.api.call("GET", "/applications"), row: (one) => botRow(app, one), empty: "You have no bots." });

  const controls = server.can_create_bots
    ? [hint("A bot is a program that logs in with a Discord library."), button("Create a bot", () => create(app), "primary")]
    : [hint("Only server administrators can create bots here.")];
  listDialog("Your bots", [tools(...controls), list.node]);
}

/** @param {App} app */
function create(app) {
  dialog("Create a bot", [nameField("", NAME_MAX)], "Create", async (values) => {
    /** @type {{bot: User & {token: string}}} */
    const { bot } = await change(app, "POST", "/applications", values);
    showToken(bot, bot.token);
  });
}

/** @param {User} bot @param {string} token */
const showToken = (bot, token) => showLink(`Token of ${bot.username}`, "Keep it secret. It is shown only once.", token);

/** @param {App} app @param {Application} application @returns {Row} */
function botRow(app, { id, bot, bot_public: isPublic }) {
  const toggle = () => change(app, "PATCH", `/applications/${id}`, { bot_public: !isPublic });
  const warning = "Anyone who manages a guild can then add it by its id, and run all of its global commands.";
  const visibility = isPublic ? { label: "Make private", action: toggle }
    : { label: "Make public", action: () => confirmLoss(`Make ${bot.username} public?`, warning, "Make public", toggle) };
  return { id, title: bot.username, badges: [isPublic && "public"], details: [`Id: ${id}`], button: rowMenu(bot.username, [...botItems(app, bot), visibility]) };
}

/** What a bot's owner and server administrators can do. @param {App} app @param {User} bot @returns {Items} */
export function botItems(app, bot) {
  const reset = () => confirmLoss(`Reset the token of ${bot.username}?`, "The bot is locked out until it has the new token.", "Reset", async () => {
    /** @type {{token: string}} */
    const { token } = await app.api.call("POST", `/applications/${bot.id}/bot/reset`, {});
    showToken(bot, token);
  });
  return [
    { label: "Add to a guild", action: () => chooseGuild(app, bot) },
    { label: "Reset token", action: reset, isDestructive: true },
    { label: "Delete", action: () => confirmDelete(app, bot), isDestructive: true },
  ];
}

/** @param {App} app @param {User} bot */
function confirmDelete(app, bot) {
  const warning = "The bot and all its messages are deleted, in every guild. This cannot be undone.";
  confirmLoss(`Delete ${bot.username}?`, [warning, field("Type the bot's name", "name", { required: true })], "Delete", ({ name }) => {
    if (name.trim().normalize() !== bot.username.normalize()) throw new Error("That is not the bot's name.");
    return change(app, "POST", `/applications/${bot.id}/delete`, {});
  });
}

/** @param {App} app @param {User} bot */
function chooseGuild(app, bot) {
  const guilds = [...app.state.guilds.values()].filter((guild) => can(app.state.me.id, guild, null, "guild"));
  if (guilds.length === 0) throw new Error("You manage no guild. Make the bot public, and give its id to a guild's manager.");
  dialog(`Add ${bot.username} to a guild`, [select("Guild", "guild", guilds.map(({ id, name }) => [name, id])), hint(ACCESS)], "Add",
    ({ guild }) => add(app, guild, bot.id));
}

/** @param {App} app @param {Guild} guild */
async function chooseBot(app, guild) {
  /** @type {Application[]} */
  const mine = await app.api.call("GET", "/applications");
  /** @type {[string, string][]} */
  const options = mine.filter(({ id }) => !guild.members.has(id)).map(({ id, bot }) => [bot.username, id]);
  const choice = select("Bot", "bot", [...options, ["Someone else's public bot", ""]]);
  const other = field("The bot's id", "id", { required: true, inputMode: "numeric", pattern: "\\s*\\d{1,19}\\s*", title: "A number" });

  const update = () => { other.hidden = other.control.disabled = choice.control.value !== ""; };
  choice.onchange = update;
  update();

  dialog(`Add a bot to ${guild.name}`, [choice, other, hint(ACCESS), hint("To create one, choose your name in the corner, then Your bots.")], "Add",
    ({ bot, id }) => add(app, guild.id, bot || id.trim()));
}

/** @param {App} app @param {string} guild @param {string} bot */
async function add(app, guild, bot) {
  try {
    await app.api.call("PUT", `/guilds/${guild}/members/${bot}`, {});
  } catch (cause) {
    if (/** @type {ApiError} */ (cause).code !== MISSING_PERMISSIONS) throw cause;
    throw new Error("You can add only your own or a public bot, to a guild that you manage.", { cause });
  }
}
