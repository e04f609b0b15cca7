// The panel beside the channel, which shows one thing at a time. On a narrow screen it covers the channel.

import { $ } from "./dom.js";

/** @type {{onClose?: () => void, opener: Element | null} | null} */
let shown = null;

/** @param {string} title @param {Node[]} nodes @param {() => void} [onClose] also called when other content replaces this */
export function showPanel(title, nodes, onClose) {
  const opener = shown?.opener ?? document.activeElement;
  shown?.onClose?.();
  shown = { onClose, opener };

  $("panel-title").textContent = title;
  $("panel-body").replaceChildren(...nodes);
  $("panel").hidden = false;
  $("panel").focus();
  $("panel").dispatchEvent(new Event("toggle"));
}

export function closePanel() {
  if (!shown) return;
  const { onClose, opener } = shown;
  const hadFocus = $("panel").contains(document.activeElement);
  shown = null;

  $("panel").hidden = true;
  $("panel-body").replaceChildren();
  onClose?.();
  if (hadFocus && opener instanceof HTMLElement) opener.focus({ preventScroll: true });
  $("panel").dispatchEvent(new Event("toggle"));
}

export const coversChannel = () => getComputedStyle($("talk")).visibility === "hidden";

$("close-panel").onclick = closePanel;
$("panel").onkeydown = (event) => {
  if (event.key === "Escape" && !event.defaultPrevented) closePanel();
};
