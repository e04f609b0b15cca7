// The dialogs that hold lists, and the fields that their forms share.

import { el } from "./dom.js";
import { button, dialog, field } from "./widgets.js";

/** @import { Children } from "./widgets.js" */

/** @param {string} text */
export const hint = (text) => el("p", { className: "hint" }, text);

/** The row of filters and buttons above a list. @param {Children} controls */
export const tools = (...controls) => el("div", { className: "tools" }, ...controls);

/** `maxLength` would count UTF-16 units, and cut a pasted text. @param {number} max */
export const atMost = (max) => ({ pattern: `.{0,${max}}`, title: `At most ${max} characters` });

export const nameField = (value = "", max = 100) => field("Name", "name", { required: true, value, ...atMost(max) });

export const reasonField = () => field("Reason, for the audit log (optional)", "reason", atMost(512));

/** @param {string} label @param {string} name @param {boolean} checked */
export const checkbox = (label, name, checked, disabled = false) => field(label, name, { type: "checkbox", checked, disabled });

/** @param {string} label @param {string} name @param {[string, string | number][]} options label and value @param {string} [chosen] */
export function select(label, name, options, chosen) {
  return field(label, name, {}, "select", options.map(([text, value]) => new Option(text, `${value}`, false, `${value}` === chosen)));
}

/** Many fields, which scroll while the dialog's buttons stay in view. @param {string} label @param {Node[]} fields */
export function fieldGroup(label, fields) {
  return el("fieldset", {}, el("legend", {}, label), el("div", { className: "choices" }, ...fields));
}

/** A dialog around a list, in which every action takes effect at once. @param {string} title @param {Children} body */
export function listDialog(title, body) {
  const box = dialog(title, body);
  box.classList.add("wide", "settings");
  box.addEventListener("click", ({ target }) => {
    if (target instanceof HTMLButtonElement) box.querySelector("form > .error")?.replaceChildren();
  }, { capture: true });
  return box;
}

/** @param {string} title @param {{label: string, draw: () => Node[]}[]} sections */
export function sectionsDialog(title, sections) {
  const content = el("div", { className: "section" });
  const tabs = sections.map(({ label }, index) => button(label, () => show(index), ""));
  let current = 0;

  function show(index = current) {
    current = index;
    for (const tab of tabs) tab.ariaCurrent = tab === tabs[index] ? "page" : null;
    content.replaceChildren(...sections[index].draw());
  }

  show();
  return { box: listDialog(title, [el("nav", { ariaLabel: "Sections" }, ...tabs), content]), redraw: () => show() };
}
