// Keeps #live current: fetches the page again and patches only what differs, so that focus, scroll position, selection
// and form input stay as they are. Elements with data-key are matched by it, so a button never moves to another row.
"use strict";

{
  const INTERVAL_MS = 1000;
  // Above the operator's own timeout for a silent peer.
  const TIMEOUT_MS = 4000;

  /** @param {Node} node */
  const identity = (node) => node instanceof Element ? `${node.nodeName} ${node.getAttribute("data-key")}` : node.nodeName;

  /**
   * @param {Node} old
   * @param {Node} fresh
   */
  const patch = (old, fresh) => {
    if (old.isEqualNode(fresh)) return;
    if (!(old instanceof Element && fresh instanceof Element)) {
      old.nodeValue = fresh.nodeValue;
      return;
    }
    for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
      const value = fresh.getAttribute(name);
      if (name === "open" || value === old.getAttribute(name)) continue;
      if (value === null) old.removeAttribute(name);
      else old.setAttribute(name, value);
    }
    const wanted = [...fresh.childNodes];
    const lastIndex = new Map(wanted.map((child, index) => [identity(child), index]));
    // Last first. A node that stays is never moved, because that would take its focus.
    const rest = [...old.childNodes].reverse();
    for (const [index, child] of wanted.entries()) {
      /** @param {Node | undefined} node */
      const isObsolete = (node) => node && (node instanceof Text || (lastIndex.get(identity(node)) ?? -1) < index);
      while (child instanceof Element && isObsolete(rest.at(-1))) rest.pop()?.remove();
      const next = rest.at(-1);
      if (next && identity(next) === identity(child)) patch(rest.pop() ?? next, child);
      else old.insertBefore(child, next ?? null);
    }
    for (const child of rest) child.remove();
  };

  let isLeaving = false;
  document.addEventListener("submit", () => { isLeaving = true; });
  window.addEventListener("pageshow", () => { isLeaving = false; });

  /** @param {Element} live */
  const refresh = async (live) => {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    // The session has ended.
    if (response.redirected) return location.reload();
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    const fresh = page.querySelector("#live");
    if (!fresh && response.status === 403) return location.reload();
    if (!fresh) throw new Error(`status ${response.status}`);
    patch(live, fresh);
  };

  const follow = async () => {
    const [live, offline] = ["#live", "#offline"].map((selector) => document.querySelector(selector));
    if (!live || !(offline instanceof HTMLElement)) return;
    document.body.classList.add("is-live");
    for (;;) {
      await new Promise((resolve) => setTimeout(resolve, INTERVAL_MS));
      // A request beside a form's could use up the message that follows the form.
      if (document.hidden || isLeaving) continue;
      offline.hidden = await refresh(live).then(() => true, () => false);
      document.body.classList.toggle("is-live", offline.hidden);
      const time = offline.querySelector("time");
      if (time && offline.hidden) time.textContent = live.querySelector("#updated")?.textContent ?? "";
    }
  };
  follow();
}
