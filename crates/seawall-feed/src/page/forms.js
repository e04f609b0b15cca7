// Submits forms and follows some links without a reload. The templates say how, in attributes:
//
//   data-refresh   the parts to replace after the form is sent
//   data-source    the page to take them from, unless the server chooses it
//   data-remove    the post or comment that the form deletes
//   data-done      the toast after the form is sent
//   data-hide      on a button: the posts that it hides, with data-undo and data-done for the toast
//   data-dialog    on a link: show the page's sheet in a dialog

import { clearDraft } from "./compose.js";
import { all, announceChange, element, load, refresh, report, toast } from "./parts.js";
import { chosenPictures } from "./pictures.js";

const dialog = /** @type {HTMLDialogElement} */ (document.querySelector("dialog"));

/**
 * @param {string} selector
 * @param {boolean} isHidden
 */
function setHidden(selector, isHidden) {
  for (const post of all(selector)) post.hidden = isHidden;
  announceChange();
}

/**
 * @param {string} action
 * @param {DOMStringMap} data the button's
 */
async function hide(action, { hide: selector = "", undo = "", done = "" }) {
  await load(action, { method: "POST" });
  setHidden(selector, true);
  const onclick = () => {
    toast();
    load(undo, { method: "POST" }).then(() => setHidden(selector, false), report);
  };
  toast(done, element("button", { onclick }, "Undo"));
}

/**
 * @param {HTMLFormElement} form
 * @param {HTMLElement | null} button
 */
async function submit(form, button) {
  const action = button?.getAttribute("formaction") ?? form.action;
  if (button?.dataset.hide) return hide(action, button.dataset);
  const pictures = chosenPictures(form);
  const body = pictures.length ? new FormData() : new URLSearchParams();
  new FormData(form, button).forEach((value, name) => typeof value === "string" && body.append(name, value));
  const { source, remove, refresh: parts = "", once, done } = form.dataset;
  if (source) body.set("back", source);
  if (once) body.set("once", once);
  if (body instanceof FormData) pictures.forEach((picture) => body.append("files", picture));
  const page = await load(action, { method: "POST", body });
  clearDraft(form);
  if (dialog.contains(form)) dialog.close();
  if (remove) {
    if (document.querySelector(`.alone ${remove}`)) return location.replace("/");
    all(remove).forEach((post) => post.remove());
  }
  if (done) toast(done);
  const hadFocus = form.contains(document.activeElement);
  refresh(page, parts.split(" "));
  if (hadFocus && button?.dataset.focus) {
    all(`[data-part="${form.dataset.part}"] [data-focus="${button.dataset.focus}"]`)[0]?.focus({ preventScroll: true });
  }
}

/** @param {SubmitEvent} event */
async function onSubmit(event) {
  const form = event.target;
  if (!(form instanceof HTMLFormElement) || !(form.dataset.refresh || form.dataset.remove || form.dataset.done)) return;
  event.preventDefault();
  // A double click sends once.
  if (form.ariaBusy) return;
  form.ariaBusy = "true";
  form.querySelector(".wrong")?.remove();
  closeMenus(null);
  // What is typed while the text is on its way would be cleared with it.
  const text = form.querySelector("textarea");
  if (text) text.readOnly = true;
  await submit(form, event.submitter).catch((error) => report(error, form.matches(".compose, dialog *") ? form : undefined));
  if (text) text.readOnly = false;
  form.ariaBusy = null;
}

/** @param {HTMLAnchorElement} link */
async function openDialog(link) {
  closeMenus(null);
  dialog.replaceChildren(...all(".sheet", await load(link.href)));
  dialog.ariaLabel = dialog.querySelector("h1")?.textContent ?? null;
  dialog.showModal();
  dialog.querySelector("textarea")?.setSelectionRange(1e9, 1e9);
  announceChange();
}

/** @param {HTMLAnchorElement} link */
async function appendNextPage(link) {
  const page = await load(link.href);
  // A page that could not be read leads to itself again, and its banner says why.
  if (page.querySelector("[data-stale]")) return toast(page.querySelector("[data-stale] .banner")?.textContent ?? "");
  all("#items")[0].append(...all("#items > *", page).filter((item) => !item.id || !document.getElementById(item.id)));
  link.replaceWith(...all(".next", page));
  announceChange();
}

/** @param {HTMLAnchorElement} link */
async function showNewPosts(link) {
  refresh(await load(link.href), ["timeline"]);
  scrollTo(0, 0);
}

/** @type {[string, (link: HTMLAnchorElement) => Promise<void>][]} */
const LINKS = [
  ["[data-dialog]", openDialog],
  ["dialog [data-close]", async () => dialog.close()],
  [".next", appendNextPage],
  ["#new", showNewPosts],
];

/** @param {Element | null} except */
function closeMenus(except) {
  for (const menu of all("details[name=menu][open]")) if (!menu.contains(except)) menu.removeAttribute("open");
}

/** @param {MouseEvent} event */
async function onClick(event) {
  if (!(event.target instanceof Element)) return;
  closeMenus(event.target);
  const link = event.target.closest("a");
  const follow = LINKS.find(([selector]) => link?.matches(selector))?.[1];
  if (!link || !follow || event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  if (link.ariaBusy) return;
  link.ariaBusy = "true";
  await follow(link).catch(report);
  link.ariaBusy = null;
}

export function enhanceForms() {
  document.addEventListener("submit", onSubmit);
  document.addEventListener("click", onClick);
  document.addEventListener("keydown", (event) => event.key === "Escape" && closeMenus(null));
  dialog.addEventListener("close", () => dialog.open || dialog.replaceChildren());
}
