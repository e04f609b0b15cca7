// The switch for notifications: subscribes this browser to Web Push. worker.js shows what arrives.

const WORKER = "/app/worker.js";
/** The server's id of this browser's subscription. It outlives the tab, as the subscription does. */
const SAVED_KEY = "seawall-chat-push";

/**
 * @typedef {object} PushApi
 * @property {() => Promise<{public_key: string}>} pushKey
 * @property {() => Promise<{id: string}[]>} subscriptions
 * @property {(subscription: PushSubscriptionJSON) => Promise<{id: string}>} subscribe
 * @property {(id: string) => Promise<null>} unsubscribe
 */

export class Notifications {
  #api;
  #switch = /** @type {HTMLInputElement} */ (document.getElementById("notify"));
  #note = /** @type {HTMLElement} */ (document.getElementById("notify-note"));

  /**
   * @param {PushApi} api
   * @param {(channel: string) => void} open called when the user clicks a notification
   */
  constructor(api, open) {
    this.#api = api;
    if (!("serviceWorker" in navigator && "PushManager" in window)) {
      this.#switch.disabled = true;
      this.#note.textContent = isSecureContext ? "This browser does not support them." : "They need HTTPS.";
      return;
    }
    navigator.serviceWorker.onmessage = (event) => open(event.data);
    this.#switch.onchange = () => this.#change(() => (this.#switch.checked ? this.#turnOn() : this.turnOff()));
    this.#change(() => this.#isOn());
  }

  /** Returns false, the new state. The next user of this browser must not get this one's messages. */
  async turnOff() {
    const id = localStorage.getItem(SAVED_KEY);
    localStorage.removeItem(SAVED_KEY);
    await (await current())?.unsubscribe();
    // If this fails, the server deletes the subscription when the push service reports that it is gone.
    if (id) await this.#api.unsubscribe(id).catch(() => {});
    return false;
  }

  async #isOn() {
    const id = localStorage.getItem(SAVED_KEY);
    if (!id || !(await current())) return false;
    return (await this.#api.subscriptions()).some((subscription) => subscription.id === id);
  }

  async #turnOn() {
    if ((await Notification.requestPermission()) !== "granted") {
      throw new Error("Allow notifications for this site in the browser's settings.");
    }
    // An earlier subscription may be another user's, or be bound to another key.
    await this.turnOff();
    const registration = await navigator.serviceWorker.register(WORKER);
    await activation(registration);
    const { public_key: applicationServerKey } = await this.#api.pushKey();
    const subscription = await registration.pushManager.subscribe({ userVisibleOnly: true, applicationServerKey });
    localStorage.setItem(SAVED_KEY, (await this.#api.subscribe(subscription.toJSON())).id);
    return true;
  }

  /** @param {() => Promise<boolean>} action returns whether notifications are on */
  async #change(action) {
    this.#switch.disabled = true;
    this.#note.textContent = "";
    try {
      this.#switch.checked = await action();
    } catch (error) {
      this.#switch.checked = false;
      this.#note.textContent = error instanceof Error ? error.message : String(error);
    }
    this.#switch.disabled = false;
  }
}

async function current() {
  const registration = await navigator.serviceWorker?.getRegistration(WORKER);
  return registration?.pushManager.getSubscription();
}

/**
 * `navigator.serviceWorker.ready` would never resolve, because the page is outside the worker's scope.
 * @param {ServiceWorkerRegistration} registration
 */
function activation(registration) {
  const worker = registration.installing ?? registration.waiting;
  if (registration.active || !worker) return Promise.resolve();
  return new Promise((done) => {
    worker.onstatechange = () => ["activated", "redundant"].includes(worker.state) && done(undefined);
  });
}
