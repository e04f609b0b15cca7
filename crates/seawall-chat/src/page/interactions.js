// Runs bots' slash commands, presses their buttons and shows their forms.

import { el, nameOf } from "./dom.js";
import { dialog, field, toast } from "./widgets.js";

/** @import { Json } from "./widgets.js" */

/** Discord gives a bot 3 s. A later response is still shown. */
const RESPONSE_MS = 5_000;
const OPTION = { GROUP: 2, INTEGER: 4, BOOLEAN: 5, USER: 6, CHANNEL: 7, ROLE: 8, MENTIONABLE: 9, NUMBER: 10 };

export class Interactions {
  #state;
  #api;
  /** Timers of the interactions that have no response yet, by nonce. @type {Map<string, number>} */
  #waiting = new Map();

  /** @param {Json} state @param {Json} api */
  constructor(state, api) {
    this.#state = state;
    this.#api = api;
  }

  /** @param {string} t @param {Json} d */
  apply(t, d) {
    // Every tab of the user gets these events; only the one that sent the nonce acts.
    if (!t.startsWith("INTERACTION_") || !this.#waiting.has(d.nonce)) return;
    clearTimeout(this.#waiting.get(d.nonce));
    if (t !== "INTERACTION_MODAL_CREATE") return;
    const fields = d.components.map((/** @type {Json} */ row) => {
      const { label, custom_id, style, required, value, placeholder } = row.component ?? row.components[0];
      const props = { required, value: value ?? "", placeholder: placeholder ?? "" };
      return field(row.label ?? label, custom_id, props, style === 2 ? "textarea" : "input");
    });
    dialog(d.title, fields, "Submit", (values) => {
      const components = Object.entries(values).map(([custom_id, value]) => ({ custom_id, value }));
      return this.#send({ type: 5, application_id: d.application.id, channel_id: d.channel_id, data: { id: d.id, components } });
    });
  }

  /** The slash commands of a channel, one entry per subcommand. @param {string} channel @returns {Promise<Json[]>} */
  async commands(channel) {
    const index = await this.#api.call("GET", `/channels/${channel}/application-command-index`);
    /** @type {(command: Json, node: Json, names: string[]) => Json[]} */
    const leaves = (command, node, names) => node.options?.[0]?.type <= OPTION.GROUP
      ? node.options.flatMap((/** @type {Json} */ child) => leaves(command, child, [...names, child.name]))
      : [{ command, names, description: node.description, options: node.options ?? [] }];
    return index.application_commands.flatMap((/** @type {Json} */ one) => one.type === 1 ? leaves(one, one, [one.name]) : []);
  }

  /** Runs an entry of `commands`, after asking for its options. @param {string} channel @param {Json} entry */
  async run(channel, { command, names, description, options }) {
    const submit = (/** @type {Json} */ values) => {
      let given = options.filter((/** @type {Json} */ { name }) => values[name]).map((/** @type {Json} */ { name, type }) => {
        const isNumber = type === OPTION.INTEGER || type === OPTION.NUMBER;
        return { name, value: isNumber ? Number(values[name]) : type === OPTION.BOOLEAN ? values[name] === "true" : values[name] };
      });
      for (const name of names.slice(1).reverse()) given = [{ name, options: given }];
      return this.#send({ type: 2, application_id: command.application_id, channel_id: channel, data: { id: command.id, options: given } });
    };
    if (options.length === 0) return submit({});
    const fields = options.map((/** @type {Json} */ option) => this.#field(channel, option));
    dialog(`/${names.join(" ")}`, [el("p", { className: "hint" }, description), ...fields], "Run", submit);
  }

  /** @param {Json} message @param {string} custom_id @param {string[]} [values] */
  press(message, custom_id, values) {
    return this.#send({ type: 3, channel_id: message.channel_id, message_id: message.id, data: { custom_id, values } });
  }

  /** @param {string} channel @param {Json} option */
  #field(channel, { name, description, type, required, choices }) {
    const guild = this.#state.guildOf(channel);
    const users = () => this.#state.usersIn(channel).map((/** @type {Json} */ user) => [nameOf(user), user.id]);
    const roles = () => [...guild?.roles.values() ?? []].map((role) => [role.name, role.id]);
    /** @type {string[][] | undefined} */
    const pairs = choices?.length ? choices.map((/** @type {Json} */ choice) => [choice.name, choice.value]) : {
      [OPTION.BOOLEAN]: () => [["Yes", "true"], ["No", "false"]],
      [OPTION.USER]: users,
      [OPTION.CHANNEL]: () => guild ? this.#state.textChannels(guild).map((/** @type {Json} */ one) => [one.name, one.id]) : [],
      [OPTION.ROLE]: roles,
      [OPTION.MENTIONABLE]: () => [...users(), ...roles()],
    }[/** @type {number} */ (type)]?.();
    const label = `${name}${required ? "" : " (optional)"}: ${description}`;
    if (pairs) return field(label, name, { required }, "select", [["", ""], ...pairs].map(([text, value]) => new Option(text, value)));
    return field(label, name, { required, step: "any", type: type === OPTION.INTEGER || type === OPTION.NUMBER ? "number" : "text" });
  }

  /** @param {object} interaction */
  async #send(interaction) {
    const nonce = crypto.getRandomValues(new BigUint64Array(1))[0].toString();
    this.#waiting.set(nonce, setTimeout(() => toast("The application did not respond."), RESPONSE_MS));
    setTimeout(() => this.#waiting.delete(nonce), 12 * RESPONSE_MS);
    try {
      await this.#api.call("POST", "/interactions", { ...interaction, nonce });
    } catch (error) {
      clearTimeout(this.#waiting.get(nonce));
      throw error;
    }
  }
}
