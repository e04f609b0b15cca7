// Marks the words of a search in its results.

import { el } from "./dom.js";

/** A word, or one character of a script that is written without spaces. */
const UNSPACED = "[\\p{sc=Han}\\p{sc=Hiragana}\\p{sc=Katakana}\\p{sc=Thai}]";
const WORD = new RegExp(`(${UNSPACED}\\p{M}*|(?:(?!${UNSPACED})[\\p{L}\\p{N}\\p{M}])+)`, "gu");

/** Ignores case and accents. @param {string} word */
export const fold = (word) => word.normalize("NFKD").replace(/\p{M}/gu, "").toUpperCase();

/** @param {Element} element @param {string} query */
export function markHits(element, query) {
  const wanted = new Set(query.match(WORD)?.map(fold));
  for (const child of Array.from(element.childNodes)) {
    if (child instanceof Text) child.replaceWith(...child.data.split(WORD).map((part) => wanted.has(fold(part)) ? el("mark", {}, part) : part));
    else if (child instanceof Element) markHits(child, query);
  }
  element.normalize();
}
