// Pictures in the form for a new post: choosing or pasting them, previews, and descriptions.

import { element, toast } from "./parts.js";

const PICTURES_MAX = 4;

/** @type {WeakMap<Element, File>} */
const files = new WeakMap();

/**
 * @param {HTMLFormElement} form
 * @returns {File[]} in the order of their descriptions
 */
export function chosenPictures(form) {
  return [...form.querySelectorAll(".previews > *")].flatMap((preview) => files.get(preview) ?? []);
}

/** @param {Element} preview */
export function removePreview(preview) {
  URL.revokeObjectURL(preview.querySelector("img")?.src ?? "");
  preview.remove();
}

/**
 * @param {HTMLFormElement} form
 * @param {HTMLInputElement} input
 * @param {File[]} added
 */
function add(form, input, added) {
  const changed = () => form.dispatchEvent(new Event("input", { bubbles: true }));
  const bytesMax = Number(input.dataset.max);
  for (const file of added) {
    if (!input.accept.split(",").includes(file.type)) toast("Use a JPEG, PNG, GIF or WebP picture.");
    else if (file.size > bytesMax) toast(`A picture can have up to ${Math.round(bytesMax / 2 ** 20 * 10) / 10} MiB.`);
    else if (chosenPictures(form).length === PICTURES_MAX) toast(`A post can have up to ${PICTURES_MAX} pictures.`);
    else {
      const preview = document.createElement("div");
      const onclick = () => {
        removePreview(preview);
        changed();
      };
      preview.append(element("img", { src: URL.createObjectURL(file), alt: "" }));
      const description = { name: "alt", pattern: ".{0,1500}", title: "At most 1,500 characters", placeholder: "Describe the picture", ariaLabel: "Description" };
      preview.append(Object.assign(document.createElement("input"), description));
      preview.append(element("button", { type: "button", className: "plain", onclick }, "Remove"));
      files.set(preview, file);
      form.querySelector(".previews")?.append(preview);
    }
  }
  changed();
}

export function enhancePictures() {
  document.addEventListener("change", ({ target }) => {
    if (!(target instanceof HTMLInputElement) || !target.files || !target.form?.matches(".compose")) return;
    add(target.form, target, [...target.files]);
    target.value = "";
  });
  document.addEventListener("paste", (event) => {
    const form = event.target instanceof Element ? event.target.closest("form") : null;
    const [input, pasted] = [form?.querySelector(".attach input"), event.clipboardData];
    // Office programs put a picture of the text beside it.
    if (!form || !(input instanceof HTMLInputElement) || !pasted?.files.length || pasted.types.includes("text/plain")) return;
    event.preventDefault();
    add(form, input, [...pasted.files]);
  });
}
