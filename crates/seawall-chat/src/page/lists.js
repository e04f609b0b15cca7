// Markdown's lists, nested by indentation.

import { el } from "./dom.js";

/** Items that are indented further stay at this level. */
const DEPTH_MAX = 6;
const ITEM = /^( *)(?:(\d+)\.|[-*]) (.+)/gm;

/** @param {string} text one item per line @param {(text: string) => (Node | string)[]} render */
export function lists(text, render) {
  const root = document.createDocumentFragment();
  /** The items that the next one may be nested in, outermost first. @type {{indent: number, item: HTMLElement}[]} */
  let open = [];

  for (const [, spaces, number, content] of text.matchAll(ITEM)) {
    open = open.filter(({ indent }) => indent < spaces.length).slice(0, DEPTH_MAX - 1);
    const parent = open.at(-1)?.item ?? root;
    const tag = number ? "ol" : "ul";
    if (parent.lastElementChild?.localName !== tag) parent.append(el(tag, number ? { start: Number(number) } : {}));

    const item = el("li", {}, ...render(content));
    parent.lastElementChild?.append(item);
    open.push({ indent: spaces.length, item });
  }
  return root;
}
