// A text field whose suggestions come from a bot. A datalist would hide those that do not contain the text.

import { el } from "./dom.js";
import { messageOf } from "./widgets.js";

/** @import { Choice } from "./bot-fields.js" */

/** The bot is asked this long after the last keystroke. */
const PAUSE_MS = 250;
let lastId = 0;

export class Autocomplete {
  #input;
  #suggest;
  #list = el("ul", { id: `choices-${++lastId}`, className: "suggestions", role: "listbox", ariaLabel: "Suggestions" });
  #status = el("p", { className: "hint", role: "status" });
  /** @type {Choice[]} */
  #choices = [];
  /** @type {Choice | undefined} */
  #chosen;
  #selected = -1;
  /** Also identifies the newest request, since responses come in any order. */
  #timer = 0;

  /** @param {HTMLLabelElement & {control: HTMLInputElement}} label @param {(text: string) => Promise<Choice[]>} suggest */
  constructor(label, suggest) {
    this.node = el("div", { className: "autocomplete" }, label, this.#list, this.#status);
    this.#suggest = suggest;
    this.#input = label.control;
    this.#input.role = "combobox";
    this.#input.ariaAutoComplete = "list";
    this.#input.setAttribute("aria-controls", this.#list.id);

    this.#input.onfocus = this.#input.oninput = () => this.#request();
    this.#input.onkeydown = (event) => { if (!event.isComposing && this.#key(event.key)) event.preventDefault(); };
    // Closing the list would move a button away from under the pointer.
    this.#input.onblur = ({ relatedTarget }) => { if (relatedTarget && !(relatedTarget instanceof HTMLButtonElement)) this.#close(); };
    this.#draw();
  }

  /** The value of the suggestion whose name is in the field, or else the text. */
  get value() {
    const text = this.#input.value;
    return String([this.#chosen, ...this.#choices].find((choice) => choice?.name === text)?.value ?? text);
  }

  #request() {
    clearTimeout(this.#timer);
    this.#selected = -1;
    this.#draw();

    const timer = this.#timer = setTimeout(async () => {
      if (!this.#input.isConnected) return;
      try {
        const choices = await this.#suggest(this.#input.value);
        if (timer === this.#timer) this.#show(choices, choices.length > 0 ? "" : "No suggestions.");
      } catch (error) {
        if (timer === this.#timer) this.#show([], messageOf(error));
      }
    }, PAUSE_MS);
  }

  /** True if the key was handled. @param {string} key */
  #key(key) {
    const count = this.#choices.length;
    if (count === 0) return false;

    if (key === "ArrowDown") this.#selected = (this.#selected + 1) % count;
    else if (key === "ArrowUp") this.#selected = (this.#selected > 0 ? this.#selected : count) - 1;
    else if (key === "Enter" && this.#selected >= 0) this.#accept(this.#choices[this.#selected]);
    else if (key === "Escape") this.#close();
    else return false;
    this.#draw();
    return true;
  }

  /** @param {Choice} choice */
  #accept({ name, value }) {
    this.#input.value = name;
    // The field drops line breaks.
    this.#chosen = { name: this.#input.value, value };
    this.#close();
  }

  #close() {
    clearTimeout(this.#timer);
    this.#timer = 0;
    this.#chosen = { name: this.#input.value, value: this.value };
    this.#show([], "");
  }

  /** @param {Choice[]} choices @param {string} status */
  #show(choices, status) {
    this.#choices = choices;
    this.#selected = -1;
    this.#status.textContent = status;
    this.#draw();
  }

  #draw() {
    const options = this.#choices.map((choice, at) => el("li", {
      id: `${this.#list.id}-${at}`, role: "option", ariaSelected: String(at === this.#selected),
      onmousedown: (/** @type {Event} */ event) => event.preventDefault(), onclick: () => this.#accept(choice),
    }, choice.name));

    this.#list.replaceChildren(...options);
    this.#input.ariaExpanded = String(options.length > 0);
    this.#input.setAttribute("aria-activedescendant", options[this.#selected]?.id ?? "");
    options[this.#selected]?.scrollIntoView({ block: "nearest" });
  }
}
