// Lists matching people while someone types in the search field, or types a mention.

import { all, element, load } from "./parts.js";

/** Typing pauses for this long before a search. */
const DELAY_MS = 120;
const MATCHES_MAX = 6;
const MENTION = /(?<![\w/@])@([\p{L}\p{N}_]{1,30})$/u;

const list = element("div", { id: "matches", className: "matches", role: "listbox" });
/** @type {HTMLInputElement | HTMLTextAreaElement | null} */
let field = null;
let search = new AbortController();
let timer = 0;

function close() {
  clearTimeout(timer);
  search.abort();
  list.remove();
  field?.removeAttribute("aria-activedescendant");
}

/** @param {HTMLTextAreaElement} text */
function typedMention(text) {
  return MENTION.exec(text.value.slice(0, text.selectionStart));
}

/** @param {string} handle */
function choose(handle) {
  if (!(field instanceof HTMLTextAreaElement)) return location.assign(`/@${handle}`);
  const typed = typedMention(field);
  if (typed) field.setRangeText(`@${handle} `, typed.index, field.selectionStart, "end");
  field.dispatchEvent(new Event("input", { bubbles: true }));
}

/** @param {number} index */
function select(index) {
  all(".one", list).forEach((option, at) => (option.ariaSelected = String(at === index)));
  field?.setAttribute("aria-activedescendant", `match${index}`);
}

/** @param {string} query */
async function show(query) {
  search = new AbortController();
  const page = await load(`/find?q=${encodeURIComponent(query)}`, { signal: search.signal });
  const options = all(".people .one", page).slice(0, MATCHES_MAX);
  options.forEach((option, index) => {
    option.querySelector("form")?.remove();
    option.querySelector("a")?.removeAttribute("href");
    Object.assign(option, { id: `match${index}`, role: "option" });
  });
  list.replaceChildren(...options);
  field?.after(list);
  // In the search field, Enter shows all results until one is chosen.
  if (field instanceof HTMLTextAreaElement) select(0);
}

/** @param {Event} event */
function onInput({ target }) {
  close();
  let query;
  if (target instanceof HTMLTextAreaElement && target.matches(".compose *")) [field, query] = [target, typedMention(target)?.[1]];
  if (target instanceof HTMLInputElement && target.matches(".find *")) [field, query] = [target, target.value.trim()];
  const text = query;
  // Without matches, typing still works.
  if (text) timer = setTimeout(() => show(text).catch(() => {}), DELAY_MS);
}

/** @param {KeyboardEvent} event */
function onKey(event) {
  const options = all(".one", list);
  if (!list.isConnected || options.length === 0 || event.isComposing || event.ctrlKey || event.metaKey) return;
  const index = options.findIndex((option) => option.ariaSelected === "true");
  if (event.key === "ArrowDown") select((index + 1) % options.length);
  else if (event.key === "ArrowUp") select((index > 0 ? index : options.length) - 1);
  else if (["Enter", "Tab"].includes(event.key) && index >= 0) choose(options[index].dataset.handle ?? "");
  else if (event.key === "Escape") close();
  else return;
  event.preventDefault();
}

export function completePeople() {
  const [searchField] = all(".find input");
  if (searchField instanceof HTMLInputElement) searchField.value ||= new URLSearchParams(location.search).get("q") ?? "";
  document.addEventListener("input", onInput);
  document.addEventListener("keydown", onKey);
  document.addEventListener("focusout", close);
  // The field keeps the focus.
  list.addEventListener("mousedown", (event) => event.preventDefault());
  list.addEventListener("click", ({ target }) => {
    const handle = target instanceof Element && target.closest(".one")?.getAttribute("data-handle");
    if (handle) choose(handle);
  });
}
