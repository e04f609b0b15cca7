// Loads the server's pages in the background and copies their parts, the elements with `data-part`, into this one.

/** A request that did not succeed. Its message is for the user. */
export class Failure extends Error {}

/**
 * @param {string} url
 * @param {RequestInit} [init]
 * @returns {Promise<Response>} a successful response
 */
export async function send(url, init) {
  const response = await fetch(url, { ...init, headers: { Accept: "text/html" } }).catch((error) => {
    throw error.name === "AbortError" ? error : new Failure("The server cannot be reached. Try again when you are back online.");
  });
  if (response.redirected && ["/login", "/join"].includes(new URL(response.url).pathname)) {
    location.assign("/login");
    throw new Failure("You are logged out.");
  }
  if (response.ok) return response;
  const message = parse(await response.text()).querySelector("#trouble")?.textContent;
  throw new Failure(message ?? `The server responded with error ${response.status}.`);
}

/** @param {string} html */
function parse(html) {
  return new DOMParser().parseFromString(html, "text/html");
}

/**
 * @param {string} url
 * @param {RequestInit} [init]
 */
export async function load(url, init) {
  return parse(await (await send(url, init)).text());
}

/**
 * @param {Document} page
 * @param {string[]} names
 */
export function refresh(page, names) {
  for (const name of names) {
    const selector = `[data-part="${CSS.escape(name)}"]`;
    const fresh = page.querySelector(selector);
    if (fresh) document.querySelectorAll(selector).forEach((old) => old.replaceWith(fresh.cloneNode(true)));
  }
  announceChange(names.includes("timeline"));
}

/** Tells the other modules that the page has changed. */
export function announceChange(isNewTimeline = false) {
  if (isNewTimeline) document.dispatchEvent(new Event("timeline"));
  document.dispatchEvent(new Event("changed"));
}

/**
 * @param {string} selector
 * @param {ParentNode} [parent]
 * @returns {HTMLElement[]}
 */
export function all(selector, parent = document) {
  return [...parent.querySelectorAll(selector)].filter((found) => found instanceof HTMLElement);
}

/**
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} tag
 * @param {Partial<HTMLElementTagNameMap[K]>} properties
 * @param {(Node | string)[]} children
 */
export function element(tag, properties, ...children) {
  const created = Object.assign(document.createElement(tag), properties);
  created.append(...children);
  return created;
}

const TOAST_MS = 8000;
let toastTimer = 0;

/** @param {(Node | string)[]} content */
export function toast(...content) {
  const [box] = all("#toast");
  box.replaceChildren(...content);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => box.replaceChildren(), TOAST_MS);
}

/**
 * Shows an error in a form, until its next submission, or else briefly.
 * @param {unknown} error
 * @param {HTMLElement} [form]
 */
export function report(error, form) {
  const message = error instanceof Failure ? error.message : "That did not work. Please try again.";
  if (!form) return toast(message);
  form.querySelector(".wrong")?.remove();
  form.prepend(element("p", { className: "wrong", role: "alert" }, message));
}
