// Buttons, dialogs and error messages that several parts of the page use.

import { el } from "./dom.js";

/** @typedef {any} Json an object of Discord's API */
/**
 * @typedef {object} App
 * @property {Json} state
 * @property {Json} api
 * @property {Json} outbox
 * @property {import("./interactions.js").Interactions} bots
 * @property {(channel: string, message?: string) => void} open
 */

const TOAST_MS = 8_000;
let toastTimer = 0;

/** Shows an error above the composer. @param {unknown} error */
export function toast(error) {
  const box = /** @type {HTMLElement} */ (document.getElementById("toast"));
  box.textContent = error instanceof Error ? error.message : String(error);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => box.replaceChildren(), TOAST_MS);
}

/** @param {string} label @param {() => unknown} action its error is shown @returns {HTMLButtonElement} */
export function button(label, action, className = "quiet", title = "") {
  const onclick = () => (async () => action())().catch(toast);
  return el("button", { type: "button", className, onclick, title, ariaLabel: title || null }, label);
}

/** @param {string} label @param {string} name @param {object} props @param {Node[]} options */
export function field(label, name, props = {}, tag = "input", options = []) {
  return el("label", {}, label, el(tag, { name, autocomplete: "off", ...props }, ...options));
}

/**
 * Opens a modal form. It closes once `submit` has succeeded, and shows the error otherwise.
 * @param {string} title @param {(Node | string | null)[]} body
 * @param {string} [verb] @param {(values: Json) => unknown} [submit]
 */
export function dialog(title, body, verb, submit) {
  const error = el("p", { className: "error", role: "alert" });
  const confirm = verb ? el("button", { className: "primary" }, verb) : null;
  const actions = el("div", { className: "actions" }, confirm, button(verb ? "Cancel" : "Close", () => box.close()));
  const form = el("form", {}, el("h2", {}, title), ...body, error, actions);
  /** @type {HTMLDialogElement} */
  const box = el("dialog", { className: "made", ariaLabel: title, onclose: () => box.remove() }, form);
  form.onsubmit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    if (!confirm || confirm.disabled) return;
    confirm.disabled = true;
    try {
      await submit?.(Object.fromEntries(new FormData(form)));
      box.close();
    } catch (cause) {
      error.textContent = /** @type {Error} */ (cause).message;
    }
    confirm.disabled = false;
  };
  document.body.append(box);
  box.showModal();
  return box;
}

/** Offers actions in a dialog. @param {string} title @param {([string, () => unknown] | false)[]} items */
export function menu(title, items, className = "menu") {
  const buttons = items.filter((item) => item !== false).map(([label, action]) => button(label, () => {
    box.close();
    return action();
  }, ""));
  const box = dialog(title, [el("div", { className }, ...buttons)]);
  return box;
}
