// The body of a message (text, files, embeds, components, reactions) and the actions on it.

import { el, nameOf } from "./dom.js";
import { pickEmoji } from "./emoji-picker.js";
import { link, markdown, spoiler, time } from "./markdown.js";
import { openMenu } from "./menus.js";
import { button, confirmLoss, dialog, field } from "./widgets.js";

/** @import { App, Channel } from "./types.js" */
/** @import { Json } from "./widgets.js" */

const EPHEMERAL = 64;
const LOADING = 128;
const IS_SPOILER = 8;
const SELECT_MENUS = [3, 5, 6, 7, 8];

/** @param {{state: App["state"], open?: App["open"]}} app @param {Json} message @param {string} text */
export function rich({ state, open }, message, text) {
  const guild = state.guildOf(message.channel_id);
  return markdown(text, (sign, id) => {
    const channel = sign === "#" && state.channel(id);
    if (channel && state.can(channel, "view")) return button(state.label(channel), () => open?.(id), "mention");
    const user = guild?.members.get(id)?.user ?? message.mentions?.find((/** @type {Json} */ one) => one.id === id);
    const name = sign === "@&" ? guild?.roles.get(id)?.name : user && state.nameIn(message.channel_id, user);
    return el("span", { className: "mention" }, `${sign[0]}${name ?? "unknown"}`);
  });
}

/** @param {App} app @param {Json} message @returns {string} */
export function plain(app, message) {
  const box = el("span", {}, ...rich(app, message, message.content));
  box.querySelectorAll("li, pre, blockquote, small, h4, h5, h6").forEach((block) => block.replaceWith(" ", block, " "));
  return box.textContent.replace(/\s+/g, " ").trim();
}

/** The line above a reply, or above the response to a command. @param {App} app @param {Json} message */
export function context(app, message) {
  const { referenced_message: original, interaction_metadata: used } = message;
  if (used?.name) return el("p", { className: "context" }, `${nameOf(used.user)} used /${used.name}`);
  if (message.type !== 19) return null;
  if (original === null) return el("p", { className: "context" }, "↱ The original message was deleted");
  if (!original) return el("p", { className: "context" }, "↱ The original message could not be loaded");
  const text = plain(app, original) || "(attachment)";
  const label = `↱ ${app.state.nameIn(message.channel_id, original.author)}: ${text}`;
  return button(label, () => app.open(message.channel_id, original.id), "context");
}

/** @param {App} app @param {Json} message */
export function body(app, message) {
  const { id, channel_id: channel, flags } = message;
  const content = el("div", { className: "content", dir: "auto" }, ...(flags & LOADING
    ? [el("em", {}, `${nameOf(message.author)} is thinking…`)] : rich(app, message, message.content)));
  if (message.edited_timestamp) content.append(el("span", { className: "edited" }, " (edited)"));
  const reactions = (message.reactions ?? []).map((/** @type {Json} */ { emoji, count, me }) => Object.assign(
    button(`${emoji.name} ${count}`, () => react(app, message, emoji.name, !me), "reaction"), { ariaPressed: String(me) }));
  const embedded = (message.embeds ?? []).map((/** @type {Json} */ one) => (one.image ?? one.thumbnail)?.url);
  const extras = el("div", { className: "extras" },
    ...(message.attachments ?? []).filter((/** @type {Json} */ file) => !embedded.includes(file.url)).map(attachment),
    ...(message.embeds ?? []).map((/** @type {Json} */ one) => embed(app, message, one)),
    ...(message.components ?? []).map((/** @type {Json} */ one) => component(app, message, one)),
    reactions.length > 0 ? el("div", { className: "row" }, ...reactions) : null,
    message.thread ? button(`Thread: ${message.thread.name} ›`, () => app.open(id), "quiet thread") : null);
  if (!(flags & EPHEMERAL)) return [content, extras, toolbar(app, message)];
  extras.append(el("p", { className: "hint ephemeral" }, "Only you can see this.",
    button("Dismiss", () => app.state.apply("MESSAGE_DELETE", { id, channel_id: channel }))));
  return [content, extras];
}

/** A file's path on this server. Its URL may name a CDN, which the content security policy blocks. @param {string} url */
function local(url) {
  const { pathname, search } = new URL(url, location.origin);
  return location.origin + pathname + search;
}

/** @param {Json} file */
function attachment({ url, thumbnail_url: thumbnail, filename, description, size, width, height, flags, content_type: type = "" }) {
  const anchor = el("a", { href: local(url), target: "_blank", rel: "noopener" });
  if (type.startsWith("image/") && width) {
    // The size is set before the picture has loaded, so that the timeline does not jump.
    const scale = Math.min(1, 420 / width, 320 / height);
    anchor.append(el("img", { src: local(thumbnail ?? url), alt: description ?? filename, width: width * scale, height: height * scale }));
  } else if (/^(video|audio)\//.test(type)) {
    return el(type.slice(0, 5), { src: local(url), controls: true, preload: "none", title: filename });
  } else {
    anchor.className = "file";
    anchor.append(filename, el("span", { className: "hint" }, ` ${Math.ceil(size / 1024).toLocaleString()} KiB`));
  }
  return filename.startsWith("SPOILER_") || flags & IS_SPOILER ? spoiler([anchor]) : anchor;
}

/** Pictures on other sites are links: loading them would tell those sites who reads. @param {Json} message @param {string} [url] */
function picture(message, url) {
  const file = message.attachments?.find((/** @type {Json} */ one) => one.url === url);
  if (file) return attachment(file);
  return url ? el("p", {}, link(url, "Open picture")) : null;
}

/** @param {App} app @param {Json} message @param {Json} embed */
function embed(app, message, { author, title, url, description, fields = [], image, thumbnail, footer, timestamp, color }) {
  const text = (/** @type {string} */ value) => el("div", { className: "text", dir: "auto" }, ...rich(app, message, value));
  const box = el("div", { className: "embed" },
    author && el("small", {}, link(author.url, author.name)),
    title ? el("strong", {}, link(url, title)) : null,
    description ? text(description) : null,
    el("div", { className: "fields" }, ...fields.map((/** @type {Json} */ { name, value, inline }) =>
      el("div", { className: inline ? "inline" : "" }, el("strong", {}, name), text(value)))),
    el("div", { className: image ? "" : "thumbnail" }, picture(message, (image ?? thumbnail)?.url)),
    el("small", {}, footer?.text, footer && timestamp ? " · " : "", timestamp && time(Date.parse(timestamp) / 1000, "f")));
  if (color) box.style.borderLeftColor = `#${color.toString(16).padStart(6, "0")}`;
  return box;
}

/** @param {App} app @param {Json} message @param {Json} part @returns {Node | string} */
function component(app, message, part) {
  const label = [part.emoji?.name, part.label].filter(Boolean).join(" ");
  const press = () => app.bots.press(message, part.custom_id);
  if (part.type === 2 && part.url) return link(part.url, `${label} ↗`);
  if (part.type === 2) return Object.assign(button(label, press, `component style-${part.style}`), { disabled: part.disabled });
  if (SELECT_MENUS.includes(part.type)) {
    const title = part.placeholder || "Make a selection";
    return Object.assign(button(`${title} ▾`, () => app.bots.select(message, title, part), "component"), { disabled: part.disabled });
  }
  if (part.type === 10) return el("div", { className: "text", dir: "auto" }, ...rich(app, message, part.content));
  if (part.type === 14) return el("hr");
  if (!part.components) return el("span", { className: "hint" }, "This page cannot show this component.");
  const children = [...part.components, part.accessory].filter(Boolean).map((child) => component(app, message, child));
  return el("div", { className: part.type === 17 ? "embed" : "row" }, ...children);
}

/** @param {Json} message */
const path = (message) => `/channels/${message.channel_id}/messages/${message.id}`;

/** @param {App} app @param {Json} message @param {string} emoji @param {boolean} isOn */
function react(app, message, emoji, isOn) {
  return app.api.call(isOn ? "PUT" : "DELETE", `${path(message)}/reactions/${encodeURIComponent(emoji)}/@me`);
}

/** @param {App} app @param {Json} message */
export function confirmDelete(app, message) {
  const quote = el("p", { className: "context" }, plain(app, message));
  confirmLoss("Delete this message?", [quote], "Delete", () => app.api.call("DELETE", path(message)));
}

/** @param {App} app @param {Json} message */
function toolbar(app, message) {
  const { state, api } = app;
  const isMine = message.author.id === state.me.id;
  const channel = state.channel(message.channel_id);
  const pick = () => pickEmoji((emoji) => react(app, message, emoji, true));
  const name = () => field("Name", "name", { required: true, pattern: ".{0,100}", title: "At most 100 characters", value: plain(app, message).slice(0, 28) });
  const thread = () => dialog("Start a thread", [name()], "Start", async (values) => {
    /** @type {Channel} */
    const created = await api.call("POST", `${path(message)}/threads`, values);
    state.apply("THREAD_CREATE", created);
    app.open(created.id);
  });
  return el("div", { className: "toolbar", role: "group", ariaLabel: "Message actions" },
    button("React", pick, "quiet react"),
    button("Reply", () => app.paneOf(message.channel_id)?.composer.target("reply", message), "quiet reply"),
    channel?.type === 0 && !message.thread ? button("Thread", thread, "quiet start-thread") : null,
    isMine ? button("Edit", () => app.paneOf(message.channel_id)?.composer.target("edit", message), "quiet edit") : null,
    isMine || state.can(channel, "moderate") ? button("Delete", () => confirmDelete(app, message), "quiet danger delete") : null,
    button("⋯", () => openMenu("message", "Message", message), "quiet more", "More actions"));
}
