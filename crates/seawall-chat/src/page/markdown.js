// Discord's Markdown, built as DOM nodes. No text is parsed as HTML, and only http and https addresses become links.

import { el } from "./dom.js";
import { SHORT_CODES, expand } from "./emoji.js";
import { lists } from "./lists.js";

/** @typedef {(sign: string, id: string) => Node} Mention renders `<@id>`, `<@&id>` or `<#id>` */
/** @typedef {(Node | string)[]} Nodes */

/** Deeper formatting stays text, which bounds the work for one message. */
const DEPTH_MAX = 6;
/** @type {Record<string, Intl.DateTimeFormatOptions>} */
const TIME_STYLES = {
  t: { timeStyle: "short" }, T: { timeStyle: "medium" }, d: { dateStyle: "short" }, D: { dateStyle: "long" },
  f: { dateStyle: "long", timeStyle: "short" }, F: { dateStyle: "full", timeStyle: "short" },
  s: { dateStyle: "short", timeStyle: "short" }, S: { dateStyle: "short", timeStyle: "medium" },
};
/** @type {[Intl.RelativeTimeFormatUnit, number][]} */
const UNITS = [["year", 31_557_600], ["month", 2_629_800], ["day", 86_400], ["hour", 3600], ["minute", 60]];

/** @type {[RegExp, (found: RegExpExecArray, inner: (text: string) => Nodes, mention: Mention) => Node | string][]} */
const INLINE = [
  [/\\([^\p{L}\p{N}\s])/uy, (m) => m[1]],
  [/``([^]+?)``(?!`)|`([^`]+)`/y, (m) => el("code", {}, m[1] ?? m[2])],
  [/<(@&|@|#)!?(\d{1,20})>/y, (m, _, mention) => mention(m[1], m[2])],
  [/@(?:everyone|here)\b/y, (m) => el("span", { className: "mention" }, m[0])],
  [/<(\/[^<>:]{1,98}):\d{1,20}>/y, (m) => el("span", { className: "mention" }, m[1])],
  [/<t:(-?\d{1,12})(?::([tTdDfFsSR]))?>/y, (m) => time(Number(m[1]), m[2] ?? "f")],
  [/<(https?:\/\/[^\s<>]+)>/y, (m) => link(m[1], m[1])],
  // A label that is itself an address could disguise the target.
  [/\[((?:(?!:\/\/)[^[\]\n])+)\]\(<?(https?:\/\/(?:[^\s<>()]|\([^\s<>()]*\))+)>?\)/y, (m) => link(m[2], m[1])],
  // Brackets belong to an address only in pairs, and final punctuation does not.
  [/https?:\/\/(?:[^\s<>"()]|\([^\s<>"()]*\))+(?<![.,:;!?'\]*_~|])/y, (m) => link(m[0], m[0])],
  [/\*\*([^]+?)\*\*(?!\*)/y, (m, inner) => el("strong", {}, ...inner(m[1]))],
  [/__([^]+?)__(?!_)/y, (m, inner) => el("u", {}, ...inner(m[1]))],
  [/\*(?!\s)((?:\*\*|[^*])+?)(?<!\s)\*(?!\*)|\b_([^_]+)_\b/y, (m, inner) => el("em", {}, ...inner(m[1] ?? m[2]))],
  [/~~([^]+?)~~/y, (m, inner) => el("s", {}, ...inner(m[1]))],
  [/\|\|([^]+?)\|\|/y, (m, inner) => spoiler(inner(m[1]))],
  [new RegExp(SHORT_CODES, "y"), (m) => expand(m[0])],
];
const BLOCK = /```(?:[\w+#.-]*\n)?([^]+?)\n?```\n?|^>>> ([^]+)|((?:^> .*\n?)+)|^(#{1,3}|-#) (.+)\n?|((?:^ *(?:[-*]|\d{1,9}\.) .+\n?)+)/gm;

/** @param {string} text @param {Mention} mention @returns {Nodes} */
export function markdown(text, mention, depth = 0) {
  if (depth > DEPTH_MAX) return [text];
  const spans = (/** @type {string} */ part) => inline(part, mention, depth);
  const nodes = [];
  let done = 0;
  for (const found of text.matchAll(BLOCK)) {
    const [whole, code, rest, quote, level, heading, list] = found;
    nodes.push(...spans(text.slice(done, found.index)));
    done = found.index + whole.length;
    if (code) {
      nodes.push(el("pre", { dir: "ltr" }, el("code", {}, code)));
    } else if (level) {
      nodes.push(el(level === "-#" ? "small" : `h${level.length + 3}`, {}, ...spans(heading)));
    } else if (list) {
      nodes.push(lists(list, spans));
    } else {
      nodes.push(el("blockquote", {}, ...markdown(rest ?? quote.replace(/^> /gm, ""), mention, depth + 1)));
    }
  }
  return [...nodes, ...spans(text.slice(done))];
}

/** @param {string} text @param {Mention} mention @param {number} depth @returns {Nodes} */
function inline(text, mention, depth) {
  if (depth > DEPTH_MAX) return [text];
  const nodes = [];
  const starts = /[\\`<@[*_~|:]|https?:/g;
  let done = 0;
  for (let start; (start = starts.exec(text));) {
    for (const [pattern, build] of INLINE) {
      pattern.lastIndex = start.index;
      const found = pattern.exec(text);
      if (!found) continue;
      nodes.push(text.slice(done, start.index), build(found, (part) => inline(part, mention, depth + 1), mention));
      done = starts.lastIndex = start.index + found[0].length;
      break;
    }
  }
  return [...nodes, text.slice(done)];
}

/** The label alone, unless `url` is http or https. @param {string | undefined} url @param {string} label */
export function link(url, label) {
  if (!url || !/^https?:\/\//i.test(url)) return label;
  const target = url.startsWith(`${location.origin}/app#`) ? "" : "_blank";
  return el("a", { href: url, title: url, target, rel: "noopener noreferrer" }, label);
}

/** @param {Nodes} nodes */
export function spoiler(nodes) {
  const reveal = () => cover.replaceWith(el("span", { className: "revealed" }, ...nodes));
  /** @type {HTMLElement} */
  const cover = el("button", { type: "button", className: "spoiler", onclick: reveal }, "Spoiler");
  return cover;
}

/** @param {number} seconds @param {string} style */
export function time(seconds, style) {
  const date = new Date(seconds * 1000);
  const ahead = seconds - Date.now() / 1000;
  const [unit, size] = UNITS.find(([, length]) => Math.abs(ahead) >= length) ?? ["second", 1];
  const text = style === "R" ? new Intl.RelativeTimeFormat().format(Math.round(ahead / size), unit)
    : date.toLocaleString(undefined, TIME_STYLES[style]);
  return el("time", { dateTime: date.toISOString(), title: date.toLocaleString(undefined, TIME_STYLES.F) }, text);
}
