// Start reading here: logs in, then ties the gateway (gateway.js) to what we know (state.js) and that to what is
// drawn: places.js, talk.js, people.js. Sending is composer.js, REST api.js. Other modules are listed in features.js.

import { logIn, logOut } from "./account.js";
import { Api } from "./api.js";
import { openChannelMenu, standsOut } from "./categories.js";
import { $ } from "./dom.js";
import { FEATURES } from "./features.js";
import { renewFileUrls } from "./file-urls.js";
import { Gateway } from "./gateway.js";
import { createGuild, joinGuild } from "./guilds.js";
import { Interactions } from "./interactions.js";
import { openMenu } from "./menus.js";
import { Navigation } from "./navigation.js";
import { Outbox } from "./outbox.js";
import { closePanel } from "./panel.js";
import { People } from "./people.js";
import { Places } from "./places.js";
import { Saved } from "./saved.js";
import { State } from "./state.js";

/** A burst of dispatches is drawn once in so many milliseconds. */
const DRAW_MS = 16;

const STATUS = {
  connecting: "Connecting…",
  connected: "Connected",
  reconnecting: "Reconnecting…",
  resumed: "Resumed, no messages missed",
};
/** "Resumed" is news for so long. */
const RESUMED_MS = 5_000;

function session(token) {
  const api = new Api(token);
  const dirty = new Set();
  const changed = (part) => {
    if (dirty.size === 0) setTimeout(draw, DRAW_MS);
    dirty.add(part);
  };
  const state = new State(api, changed);
  const events = new EventTarget();
  const app = {
    state,
    api,
    bots: new Interactions(state, api),
    beforeLogOut: [],
    on: (type, listener) => events.addEventListener(type, (event) => listener(event.detail)),
    redraw: () => ["places", "members", "timeline"].forEach(changed),
    open: (channel, message) => navigation.open(channel, message),
    paneOf: (channel) => navigation.panes.find((pane) => pane.channel === channel),
    isReading: (channel) => Boolean(app.paneOf(channel)?.isVisible && app.paneOf(channel).talk.isAtEnd),
  };
  app.saved = new Saved(app);
  app.outbox = new Outbox(app);
  const navigation = new Navigation(app, () => {
    places.draw();
    people.draw();
    drawers(false, null);
  });
  renewFileUrls(app);
  const places = new Places(app);
  $("join").onclick = () => joinGuild(app);
  $("create").onclick = () => createGuild(app);
  $("channel-menu").onclick = () => openChannelMenu(state, state.open);
  $("my-name").onclick = () => openMenu("account", `@${state.me.username}`, state.me);
  addEventListener("keydown", (event) => {
    const step = event.altKey && { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!step || !state.open) return;
    event.preventDefault();
    const current = state.thread ?? state.open;
    const all = places.all().filter((one) => !event.shiftKey || one.id === current || standsOut(state, one));
    app.open(all.at((all.findIndex((one) => one.id === current) + step) % all.length).id);
  });
  const people = new People(state);
  const gateway = app.gateway = new Gateway(token, {
    dispatch(t, d) {
      state.apply(t, d);
      app.bots.apply(t, d);
      events.dispatchEvent(new CustomEvent(t, { detail: d }));
    },
    status: showStatus,
    refused: leave,
  });
  document.onvisibilitychange = () => navigation.panes.forEach(({ talk }) => talk.looked());
  $("panel").ontoggle = () => {
    drawers(false, null);
    app.redraw();
  };
  $("log-out").onclick = () => Promise.allSettled(app.beforeLogOut.map(async (step) => step())).then(() => leave(""));
  for (const install of FEATURES) install(app);

  function draw() {
    const parts = [...dirty];
    dirty.clear();
    if (!state.me) return;
    navigation.update();
    if (parts.includes("places")) places.draw();
    if (parts.includes("members")) people.draw();
    for (const { talk } of navigation.panes) {
      if (parts.includes("timeline")) talk.draw();
      if (parts.includes("places")) talk.looked();
      if (parts.includes("typing")) talk.drawTyping();
    }
  }

  function leave(why) {
    gateway.stop();
    logOut(why);
  }
}

function showStatus(state) {
  const status = $("status");
  status.dataset.state = state;
  status.textContent = STATUS[state];
  if (state !== "resumed") return;
  status.dataset.resumes = Number(status.dataset.resumes) + 1;
  setTimeout(() => {
    if (status.dataset.state === "resumed") status.textContent = STATUS.connected;
  }, RESUMED_MS);
}

/** Opens and closes the lists at the sides; on a narrow screen they lie over the messages, one at a time. */
function drawers(places, members) {
  const narrow = matchMedia("(max-width: 800px)").matches;
  const app = $("app");
  const shown = members ?? (narrow ? false : app.dataset.members !== "hidden");
  app.dataset.places = places ? "shown" : "hidden";
  app.dataset.members = shown ? "shown" : "hidden";
  $("show-places").setAttribute("aria-expanded", String(places));
  $("show-members").setAttribute("aria-expanded", String(shown && $("panel").hidden));
  $("shade").hidden = !narrow || !(places || shown);
}

function wireDrawers() {
  const app = $("app");
  $("show-places").onclick = () => drawers(app.dataset.places !== "shown", null);
  $("show-members").onclick = () => {
    const isWanted = $("show-members").ariaExpanded !== "true";
    closePanel();
    drawers(false, isWanted);
  };
  $("shade").onclick = () => drawers(false, false);
  addEventListener("keydown", (event) => {
    if (event.key === "Escape" && !$("shade").hidden && !event.target.closest("dialog")) drawers(false, false);
  });
  matchMedia("(max-width: 800px)").onchange = (query) => drawers(false, !query.matches);
  drawers(false, null);
}

function begin(token) {
  $("app").hidden = false;
  wireDrawers();
  session(token);
}

begin(await logIn());
