// The form fields for a command's options, a modal's inputs and select menus.

import { Autocomplete } from "./autocomplete.js";
import { el } from "./dom.js";
import { field } from "./widgets.js";

/** @import { State } from "./types.js" */
/** @typedef {{name: string, value: string | number}} Choice */
/** @template T @typedef {{node: Node, read: () => T}} Field */

/**
 * @typedef {object} CommandOption
 * @property {number} type
 * @property {string} name
 * @property {string} description
 * @property {boolean} [required]
 * @property {boolean} [autocomplete]
 * @property {Choice[]} [choices]
 * @property {number[]} [channel_types]
 * @property {CommandOption[]} [options]
 */

/**
 * @typedef {object} Input a text input or a select menu
 * @property {number} type
 * @property {string} custom_id
 * @property {string} [label]
 * @property {string} [placeholder]
 * @property {boolean} [required]
 * @property {number} [style]
 * @property {string} [value]
 * @property {number} [min_values]
 * @property {number} [max_values]
 * @property {{label: string, value: string, default: boolean}[]} [options]
 * @property {{id: string}[]} [default_values]
 * @property {number[]} [channel_types]
 */

export const OPTION = { GROUP: 2, INTEGER: 4, BOOLEAN: 5, USER: 6, CHANNEL: 7, ROLE: 8, MENTIONABLE: 9, NUMBER: 10 };
/** The option type that takes the same objects as a type of select menu. @type {Record<number, number>} */
const MENU_OPTION = { 5: OPTION.USER, 6: OPTION.ROLE, 7: OPTION.MENTIONABLE, 8: OPTION.CHANNEL };
const TEXT_INPUT = 4;
const PARAGRAPH = 2;

/**
 * The values of an option type, if they can be listed.
 * @param {State} state @param {string} channel @param {number} type @param {number[]} channelTypes
 * @returns {Choice[] | undefined}
 */
function choicesOf(state, channel, type, channelTypes = []) {
  const guild = state.guildOf(channel);
  const users = state.usersIn(channel).map((user) => ({ name: state.nameIn(channel, user), value: user.id }));
  const roles = [...guild?.roles.values() ?? []].map((role) => ({ name: role.name, value: role.id }));
  const channels = [...guild?.channels.values() ?? []]
    .filter((one) => state.can(one, "view") && (channelTypes.length === 0 || channelTypes.includes(one.type)));

  return {
    [OPTION.BOOLEAN]: [{ name: "Yes", value: "true" }, { name: "No", value: "false" }],
    [OPTION.USER]: users,
    [OPTION.CHANNEL]: channels.map((one) => ({ name: one.name ?? "", value: one.id })),
    [OPTION.ROLE]: roles,
    [OPTION.MENTIONABLE]: [...users, ...roles],
  }[type];
}

/** @param {string} label @param {string} name @param {boolean | undefined} required @param {Choice[]} choices */
function dropDown(label, name, required, choices, placeholder = "") {
  const options = choices.map((choice) => new Option(choice.name, String(choice.value)));
  return field(label, name, { required }, "select", [new Option(placeholder, ""), ...options]);
}

/**
 * @param {State} state @param {string} channel @param {CommandOption} option @param {(text: string) => Promise<Choice[]>} suggest
 * @returns {Field<string | number | boolean>} which reads "" while it is empty
 */
export function optionField(state, channel, option, suggest) {
  const { name, type, required } = option;
  const label = `${name}${required ? "" : " (optional)"}: ${option.description}`;
  const isNumber = type === OPTION.INTEGER || type === OPTION.NUMBER;
  const typed = (/** @type {string} */ text) => {
    if (text && type === OPTION.BOOLEAN) return text === "true";
    return text.trim() && isNumber && Number.isFinite(Number(text)) ? Number(text) : text;
  };

  if (option.autocomplete) {
    const box = new Autocomplete(field(label, name, { required }), suggest);
    return { node: box.node, read: () => typed(box.value) };
  }

  const choices = option.choices ?? choicesOf(state, channel, type, option.channel_types);
  const node = choices ? dropDown(label, name, required, choices)
    : field(label, name, { required, step: "any", type: isNumber ? "number" : "text" });
  return { node, read: () => typed(node.control.value) };
}

/** @param {State} state @param {string} channel @param {string} label @param {Input} input @returns {Field<object>} */
export function inputField(state, channel, label, input) {
  const { custom_id, required, value = "", placeholder = "" } = input;
  if (input.type !== TEXT_INPUT) {
    const { node, read } = menuField(state, channel, label, input);
    return { node, read: () => ({ custom_id, values: read() }) };
  }

  // The server checks the length: the browser would cut pasted text without a word.
  const node = field(label, custom_id, { required, value, placeholder }, input.style === PARAGRAPH ? "textarea" : "input");
  return { node, read: () => ({ custom_id, value: node.control.value }) };
}

/** @param {State} state @param {string} channel @param {string} label @param {Input} menu @returns {Field<string[]>} */
export function menuField(state, channel, label, menu) {
  const { custom_id, options, min_values = 1, max_values = 1, required = min_values > 0 } = menu;
  const choices = options?.map((option) => ({ name: option.label, value: option.value }))
    ?? choicesOf(state, channel, MENU_OPTION[menu.type], menu.channel_types) ?? [];
  const defaults = options?.filter((option) => option.default).map((option) => option.value)
    ?? menu.default_values?.map(({ id }) => id) ?? [];

  if (max_values === 1) {
    const node = dropDown(label, custom_id, required, choices, menu.placeholder);
    node.control.value = defaults[0] ?? "";
    return { node, read: () => [node.control.value].filter(Boolean) };
  }

  const boxes = choices.map(({ name, value }) => field(name, custom_id, { type: "checkbox", value, checked: defaults.includes(String(value)) }));
  const legend = el("legend", {}, `${label} (${min_values} to ${max_values})`);
  return {
    node: el("fieldset", { className: "select-menu" }, legend, ...boxes),
    read: () => boxes.filter(({ control }) => control.checked).map(({ control }) => control.value),
  };
}
