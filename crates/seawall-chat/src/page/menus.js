// Menus, which open where they were clicked. Any module can add items to the menu of a guild, a channel and so on.

import { el } from "./dom.js";
import { button, showModal } from "./widgets.js";

/** @import { Channel, Guild, Message, User } from "./types.js" */
/** @typedef {{label: string, action: () => unknown, isDestructive?: boolean, isChecked?: boolean}} Item */
/** @typedef {(Item | false | null | undefined)[]} Items */
/** @typedef {{guild: Guild, channel: Channel, member: {user: User, guild: Guild | null}, message: Message, account: User}} Subjects */

/** Pixels between a menu and its button, or the window's edge. */
const MARGIN = 4;

/** @type {{[Kind in keyof Subjects]: ((subject: Subjects[Kind]) => Items)[]}} */
const providers = { guild: [], channel: [], member: [], message: [], account: [] };

/** What was last clicked outside a menu. A key that presses a button also counts as a click. */
let anchor = new DOMRect();
addEventListener("click", ({ target }) => {
  if (target instanceof Element && !target.closest(".anchored")) anchor = (target.closest("button") ?? target).getBoundingClientRect();
}, { capture: true });

/** @template {keyof Subjects} Kind @param {Kind} kind @param {(subject: Subjects[Kind]) => Items} provider */
export function addMenuItems(kind, provider) {
  providers[kind].push(provider);
}

/** @template {keyof Subjects} Kind @param {Kind} kind @param {string} title @param {Subjects[Kind]} subject */
export function openMenu(kind, title, subject) {
  showMenu(title, providers[kind].flatMap((provider) => provider(subject)));
}

/** A `contextmenu` handler that opens a menu at the pointer. @param {() => void} open */
export const atPointer = (open) => (/** @type {MouseEvent} */ event) => {
  event.preventDefault();
  anchor = new DOMRect(event.clientX, event.clientY);
  open();
};

/** @param {string} title @param {Items} items */
export function showMenu(title, items, className = "menu") {
  const box = el("dialog", { className: "anchored", ariaLabel: title });
  const offered = items.flatMap((item) => item || []);
  const ordered = [...offered.filter((item) => !item.isDestructive), ...offered.filter((item) => item.isDestructive)];
  const buttons = ordered.map((item) => itemButton(box, item));
  box.append(el("p", { className: "hint" }, title), el("div", { className, role: "menu", ariaLabel: title }, ...buttons));

  // A click on the backdrop has the dialog as its target.
  box.onclick = box.oncontextmenu = (event) => {
    event.preventDefault();
    if (event.target === box) box.close();
  };
  box.onkeydown = (event) => moveFocus(event, buttons);
  showModal(box);
  place(box);
  return box;
}

/** @param {HTMLDialogElement} box @param {Item} item */
function itemButton(box, { label, action, isDestructive, isChecked }) {
  const control = button(label, () => {
    box.close();
    box.remove();
    return action();
  }, isDestructive ? "danger" : "");
  control.role = isChecked === undefined ? "menuitem" : "menuitemcheckbox";
  control.ariaChecked = isChecked?.toString() ?? null;
  return control;
}

/** @param {KeyboardEvent} event @param {HTMLElement[]} buttons */
function moveFocus(event, buttons) {
  const at = buttons.findIndex((control) => control === event.target);
  const next = { ArrowDown: at + 1, ArrowRight: at + 1, ArrowUp: at - 1, ArrowLeft: at - 1, Home: 0, End: -1 }[event.key];
  if (next === undefined) return;
  event.preventDefault();
  buttons.at(next % buttons.length)?.focus();
}

/** Below the anchor if there is room, or else above it, and always within the window. @param {HTMLElement} box */
function place(box) {
  const { width, height } = box.getBoundingClientRect();
  const fitsBelow = anchor.bottom + height + 2 * MARGIN <= innerHeight;
  const top = fitsBelow ? anchor.bottom + MARGIN : anchor.top - height - MARGIN;
  box.style.top = `${Math.max(MARGIN, top)}px`;
  box.style.left = `${Math.max(MARGIN, Math.min(anchor.left, innerWidth - width - MARGIN))}px`;
}
