// Runs bots' slash commands, uses their buttons and menus, and shows their forms.

import { OPTION, inputField, menuField, optionField } from "./bot-fields.js";
import { el } from "./dom.js";
import { showMenu } from "./menus.js";
import { rich } from "./message.js";
import { dialog, toast } from "./widgets.js";

/** @import { Choice, CommandOption, Field, Input } from "./bot-fields.js" */
/** @import { Api, Message, State } from "./types.js" */
/** @typedef {CommandOption & {id: string, application_id: string}} Command */
/** @typedef {{command: Command, names: string[], description: string, options: CommandOption[]}} CommandEntry */
/** @typedef {{content?: string, label?: string, description?: string, component?: Input, components?: Input[]}} Row */
/** @typedef {{id: string, title: string, channel_id: string, application: {id: string}, components: Row[]}} Modal */
/** @typedef {{nonce: string} & (Modal | {choices?: Choice[]})} BotResponse */

/** Discord gives a bot 3 s. */
const RESPONSE_MS = 5_000;
/** Until then, a late form still opens. */
const FORGET_MS = 60_000;
const TYPE = { COMMAND: 2, COMPONENT: 3, AUTOCOMPLETE: 4, MODAL: 5 };
const RESPONSES = ["INTERACTION_SUCCESS", "INTERACTION_MODAL_CREATE", "APPLICATION_COMMAND_AUTOCOMPLETE_RESPONSE"];

export class Interactions {
  #state;
  #api;
  /** Receivers of the bots' responses, by nonce. @type {Map<string, (response: BotResponse) => void>} */
  #waiting = new Map();

  /** @param {State} state @param {Api} api */
  constructor(state, api) {
    this.#state = state;
    this.#api = api;
  }

  /** @param {string} type @param {object} data */
  apply(type, data) {
    if (!RESPONSES.includes(type)) return;
    const response = /** @type {BotResponse} */ (data);
    // Every tab of the user gets these events; only the one that sent the nonce acts.
    const receive = this.#waiting.get(response.nonce);
    receive?.(response);
    if (receive && "components" in response) this.#showModal(response);
  }

  /** The slash commands of a channel, one entry per subcommand. @param {string} channel */
  async commands(channel) {
    /** @type {{application_commands: Command[]}} */
    const index = await this.#api.call("GET", `/channels/${channel}/application-command-index`);
    /** @type {(command: Command, node: CommandOption, names: string[]) => CommandEntry[]} */
    const leaves = (command, { description, options = [] }, names) => options[0]?.type <= OPTION.GROUP
      ? options.flatMap((child) => leaves(command, child, [...names, child.name]))
      : [{ command, names, description, options }];
    return index.application_commands.flatMap((one) => one.type === 1 ? leaves(one, one, [one.name]) : []);
  }

  /** Runs a command, after asking for its options. @param {string} channel @param {CommandEntry} entry */
  async run(channel, entry) {
    const { names, description, options } = entry;
    /** @type {Field<unknown>[]} */
    const fields = options.map((option) => optionField(this.#state, channel, option, (value) => {
      const others = given().filter(({ name }) => name !== option.name);
      return this.#suggest(invocation(channel, entry, [...others, { name: option.name, value, focused: true }]));
    }));
    const given = () => options.map(({ name }, at) => ({ name, value: fields[at].read() })).filter(({ value }) => value !== "");
    const submit = () => this.#send({ type: TYPE.COMMAND, ...invocation(channel, entry, given()) });

    if (options.length === 0) return submit();
    dialog(`/${names.join(" ")}`, [el("p", { className: "hint" }, description), ...fields.map(({ node }) => node)], "Run", submit);
  }

  /** @param {Message} message @param {string} custom_id @param {string[]} [values] */
  press(message, custom_id, values) {
    return this.#send({ type: TYPE.COMPONENT, channel_id: message.channel_id, message_id: message.id, data: { custom_id, values } });
  }

  /** Opens a message's select menu. @param {Message} message @param {string} title @param {Input} menu */
  select(message, title, menu) {
    const use = (/** @type {string[]} */ values) => this.press(message, menu.custom_id, values);
    if (menu.options && menu.max_values === 1) {
      showMenu(title, menu.options.map(({ label, value }) => ({ label, action: () => use([value]) })));
    } else {
      const { node, read } = menuField(this.#state, message.channel_id, "Your choice", menu);
      dialog(title, [node], "Select", () => use(read()));
    }
  }

  /** @param {Modal} modal */
  #showModal({ id, title, channel_id, application, components }) {
    /** @type {Field<object>[]} */
    const fields = [];
    const body = components.flatMap((row) => {
      const input = row.component ?? row.components?.[0];
      if (!input) return el("div", { className: "text", dir: "auto" }, ...rich({ state: this.#state }, { channel_id }, row.content ?? ""));

      const field = inputField(this.#state, channel_id, row.label || input.label || input.custom_id, input);
      fields.push(field);
      return [field.node, row.description ? el("p", { className: "hint" }, row.description) : null];
    });

    dialog(title, body, "Submit", () => {
      const data = { id, components: fields.map(({ read }) => read()) };
      return this.#send({ type: TYPE.MODAL, application_id: application.id, channel_id, data });
    });
  }

  /** @param {object} interaction @returns {Promise<Choice[]>} */
  #suggest(interaction) {
    return new Promise((resolve, reject) => {
      const receive = (/** @type {BotResponse} */ response) => resolve("choices" in response && response.choices || []);
      this.#send({ type: TYPE.AUTOCOMPLETE, ...interaction }, receive, reject).catch(reject);
    });
  }

  /** Resolves once the server has it. @param {object} interaction @param {(response: BotResponse) => void} [receive] */
  async #send(interaction, receive, onSilence = toast) {
    const nonce = crypto.getRandomValues(new BigUint64Array(1))[0].toString();
    const timer = setTimeout(() => onSilence(new Error("The application did not respond.")), RESPONSE_MS);
    this.#waiting.set(nonce, (response) => {
      clearTimeout(timer);
      receive?.(response);
    });
    setTimeout(() => this.#waiting.delete(nonce), FORGET_MS);

    try {
      await this.#api.call("POST", "/interactions", { ...interaction, nonce });
    } catch (error) {
      clearTimeout(timer);
      throw error;
    }
  }
}

/** @param {string} channel @param {CommandEntry} entry @param {object[]} given */
function invocation(channel, { command, names }, given) {
  const options = names.slice(1).reduceRight((inner, name) => [{ name, options: inner }], given);
  return { application_id: command.application_id, channel_id: channel, data: { id: command.id, options } };
}
