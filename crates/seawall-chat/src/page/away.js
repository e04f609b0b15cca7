// Tells the server when the user is away, so that it sends push notifications although this page is connected.

/** @import { App } from "./types.js" */

/** The time without input after which the user is idle, as in Mattermost. */
const IDLE_MS = 300_000;
/** The gateway closes a connection that sends more than two events a second. */
const REPORT_MS = 1_000;
const PRESENT = { status: "online", afk: false };

/** @param {App} app */
export function install(app) {
  const { state } = app;
  let isIdle = false;
  let idleTimer = 0;
  let reportTimer = 0;
  /** What the session has; null if an update may have been lost. @type {typeof PRESENT | null} */
  let reported = PRESENT;

  function update() {
    const wasAway = state.isAway;
    const afk = isIdle || document.visibilityState === "hidden";
    // A window behind others may still count as visible. It reads nothing, but its desktop notifications make push needless.
    state.isAway = afk || !document.hasFocus();
    if (wasAway && !state.isAway) app.redraw();

    const status = isIdle ? "idle" : "online";
    if (reportTimer || (reported?.status === status && reported.afk === afk)) return;
    reported = { status, afk };
    app.gateway.setPresence({ ...reported, since: null, activities: [] });
    reportTimer = setTimeout(() => {
      reportTimer = 0;
      update();
    }, REPORT_MS);
  }

  function onInput() {
    clearTimeout(idleTimer);
    idleTimer = setTimeout(() => {
      isIdle = true;
      update();
    }, IDLE_MS);
    isIdle = false;
    update();
  }

  for (const type of ["keydown", "pointerdown", "pointermove", "wheel", "click"]) {
    addEventListener(type, onInput, { capture: true, passive: true });
  }
  addEventListener("focus", onInput);
  addEventListener("blur", update);
  document.addEventListener("visibilitychange", () => (document.hidden ? update() : onInput()));
  for (const type of ["READY", "RESUMED"]) {
    app.on(type, () => {
      reported = type === "READY" ? PRESENT : null;
      update();
    });
  }
  onInput();
}
