// Buttons, dialogs and error messages that several parts of the page use.

import { $, el } from "./dom.js";

/** @typedef {any} Json an object of Discord's API that types.js does not describe */
/** @typedef {(Node | string | null)[]} Children */
/** @typedef {(values: Record<string, string>, form: FormData) => unknown} Submit files and repeated names are in `form` */

const SVG = "http://www.w3.org/2000/svg";
const TOAST_MS = 8_000;
let toastTimer = 0;
/** Where the focus was before each dialog opened. @type {WeakMap<Element, Element | null>} */
const openers = new WeakMap();

/** @param {unknown} error */
export const messageOf = (error) => error instanceof Error ? error.message : String(error);

/** Shows an error: in the dialog on top, or else over the messages. @param {unknown} error */
export function toast(error) {
  const box = Array.from(document.querySelectorAll("dialog[open] > form > .error")).at(-1) ?? $("toast");
  box.textContent = messageOf(error);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => $("toast").replaceChildren(), TOAST_MS);
}

/** @param {Node | string} label @param {() => unknown} action its error is shown */
export function button(label, action, className = "quiet", title = "") {
  const onclick = () => (async () => action())().catch(toast);
  return el("button", { type: "button", className, onclick, title, ariaLabel: title || null }, label);
}

/** @param {string} outline an SVG path in a square of 24 units */
export function icon(outline) {
  const svg = document.createElementNS(SVG, "svg");
  svg.setAttribute("viewBox", "0 0 24 24");
  svg.setAttribute("aria-hidden", "true");
  svg.appendChild(document.createElementNS(SVG, "path")).setAttribute("d", outline);
  return svg;
}

/** @param {string} id @param {string} label @param {string} outline @param {() => unknown} action */
export function headerButton(id, label, outline, action) {
  const control = Object.assign(button(icon(outline), action, "icon", label), { id });
  $("show-members").before(control);
  return control;
}

/**
 * @param {string} label @param {string} name @param {object} props
 * @param {"input" | "select" | "textarea"} tag @param {Node[]} options
 */
export function field(label, name, props = {}, tag = "input", options = []) {
  const box = el("label", {}, label, el(tag, { name, autocomplete: "off", ...props }, ...options));
  return /** @type {HTMLLabelElement & {control: HTMLInputElement}} */ (box);
}

/**
 * Opens a modal form. It closes once `submit` has succeeded, and shows the error otherwise.
 * @param {string} title @param {Children} body @param {string} [verb] @param {Submit} [submit]
 */
export function dialog(title, body, verb, submit) {
  const error = el("p", { className: "error", role: "alert" });
  const confirm = verb ? el("button", { className: "primary" }, verb) : null;
  const actions = el("div", { className: "actions" }, confirm, button(verb ? "Cancel" : "Close", () => box.close()));
  const form = el("form", {}, el("h2", {}, title), ...body, error, actions);
  /** @type {HTMLDialogElement} */
  const box = el("dialog", { ariaLabel: title }, form);

  form.onsubmit = async (event) => {
    event.preventDefault();
    if (!confirm || confirm.disabled) return;
    confirm.disabled = true;
    try {
      const data = new FormData(form);
      /** @type {Record<string, string>} */
      const values = Object.create(null);
      data.forEach((value, name) => { if (typeof value === "string") values[name] = value; });
      await submit?.(values, data);
      box.close();
    } catch (cause) {
      error.textContent = messageOf(cause);
    }
    confirm.disabled = false;
  };
  showModal(box);
  return box;
}

/** Shows a dialog until it closes, and then returns the focus. @param {HTMLDialogElement} box */
export function showModal(box) {
  // A message's toolbar is hidden once it loses the focus, so the focus could not return there.
  document.activeElement?.closest(".toolbar")?.parentElement?.focus({ preventScroll: true });
  openers.set(box, document.activeElement);

  box.addEventListener("close", () => {
    // A form that shows its result in another dialog closes beneath it, and hands on where the focus came from.
    const opener = openers.get(box) ?? null;
    const above = box.nextElementSibling;
    if (above) openers.set(above, opener);
    box.remove();
    if (document.activeElement === document.body && opener instanceof HTMLElement) opener.focus({ preventScroll: true });

    // Chromium returns the focus to a text field but leaves the caret in the dialog, and then drops every key.
    const focused = document.activeElement;
    if (focused instanceof HTMLTextAreaElement || focused instanceof HTMLInputElement) {
      focused.blur();
      focused.focus();
    }
  });
  document.body.append(box);
  box.showModal();
}

/**
 * Asks before an action that cannot be undone. Cancel has the focus, so a second Enter does no harm.
 * @param {string} title @param {string | Children} warning @param {string} verb @param {Submit} submit
 */
export function confirmLoss(title, warning, verb, submit) {
  const box = dialog(title, [warning].flat(), verb, submit);
  box.classList.add("destructive");
  /** @type {HTMLElement} */ (box.querySelector(".actions .quiet")).focus();
  return box;
}

/** @param {string} title @param {string} hint @param {string} url */
export function showLink(title, hint, url) {
  const link = field(hint, "link", { readOnly: true, value: url });
  const copy = button("Copy", () => {
    link.control.select();
    // The clipboard API needs HTTPS.
    if (document.execCommand("copy")) copy.textContent = "Copied";
  });
  return dialog(title, [link, copy]);
}
