// The list of messages is one stop for Tab. The arrow keys select a message, and only then does Tab visit its controls.

const CONTROLS = "a, button, audio, video, select";

/** @param {HTMLElement} row */
export function limitTabStops(row) {
  const setStops = (/** @type {boolean} */ isSelected) => {
    row.querySelectorAll(CONTROLS).forEach((control) => control.setAttribute("tabindex", isSelected ? "0" : "-1"));
  };
  row.addEventListener("focusin", () => setStops(true));
  row.addEventListener("focusout", ({ relatedTarget }) => setStops(relatedTarget instanceof Node && row.contains(relatedTarget)));
  setStops(false);
  return row;
}
