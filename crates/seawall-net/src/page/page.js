// Optional conveniences. Every page works without them.
//   <button type="button" data-copy="TEXT" hidden>   copies TEXT; shown only where the browser allows that
//   <form data-confirm="QUESTION">, or on its button  asks before the form is sent
"use strict";

for (const button of navigator.clipboard ? document.querySelectorAll("[data-copy]") : []) {
  const label = button.textContent;
  button.hidden = false;
  button.setAttribute("aria-live", "polite");
  button.addEventListener("click", async () => {
    const copying = navigator.clipboard.writeText(button.dataset.copy);
    button.textContent = await copying.then(() => "Copied", () => "Cannot copy");
    setTimeout(() => { button.textContent = label; }, 1500);
  });
}

document.addEventListener("submit", (event) => {
  const question = event.submitter?.getAttribute("data-confirm") ?? event.target.getAttribute("data-confirm");
  if (question && !confirm(question)) event.preventDefault();
});
