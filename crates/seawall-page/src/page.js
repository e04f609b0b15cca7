// Optional conveniences. Every page works without them.
//   <button type="button" data-copy="TEXT" hidden>   copies TEXT
//   <form data-confirm="QUESTION">, or on its button  asks before the form is sent
//   <datalist id="time-zones">                        gets the names of the time zones
//   data-countries, around a table                    names the countries whose codes head its rows
"use strict";

/** @param {string} text */
async function copy(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  // A page on plain HTTP has no Clipboard API.
  document.addEventListener("copy", (event) => {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
  }, { once: true });
  if (!document.execCommand("copy")) throw new Error("the browser refuses to copy");
}

for (const button of document.querySelectorAll("button")) {
  const [label, text] = [button.textContent, button.dataset.copy];
  if (text === undefined) continue;
  button.hidden = false;
  button.setAttribute("aria-live", "polite");
  button.addEventListener("click", async () => {
    button.textContent = await copy(text).then(() => "Copied", () => "Cannot copy");
    setTimeout(() => { button.textContent = label; }, 1500);
  });
}

// Lets the server show times in the browser's time zone.
const home = document.querySelector(".brand")?.getAttribute("href");
document.cookie = `seawall_time_zone=${Intl.DateTimeFormat().resolvedOptions().timeZone}; Path=${home}; Max-Age=31536000; SameSite=Lax`;
document.querySelector("#time-zones")?.append(...["UTC", ...Intl.supportedValuesOf("timeZone")].map((name) => new Option(name)));

for (const { firstChild: label } of document.querySelectorAll("[data-countries] th")) {
  const code = label?.textContent ?? "";
  if (/^[A-Z]{2}$/.test(code)) label?.replaceWith(new Intl.DisplayNames("en", { type: "region" }).of(code) ?? code);
}

document.addEventListener("submit", (event) => {
  const question = event.submitter?.dataset.confirm ?? /** @type {HTMLElement} */ (event.target).dataset.confirm;
  if (question && !confirm(question)) event.preventDefault();
});
