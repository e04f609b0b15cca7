// The pages work without scripts. These modules spare reloads, and add what a page cannot know by itself.

import { completePeople } from "./complete.js";
import { enhanceComposers } from "./compose.js";
import { listen } from "./events.js";
import { enhanceForms } from "./forms.js";
import { keepOfflineCopy } from "./offline.js";

enhanceForms();
enhanceComposers();
completePeople();
listen();
// The browser may refuse to store anything.
keepOfflineCopy().catch(() => {});

document.addEventListener("pointerover", ({ target }) => {
  if (target instanceof HTMLTimeElement) target.title ||= new Date(target.dateTime).toLocaleString();
});
