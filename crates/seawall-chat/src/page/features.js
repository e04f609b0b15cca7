// The modules that add to the page through menus, the panel and events. Their menu items appear in this order.

import { install as address } from "./address.js";
import { install as guilds } from "./guilds.js";
import { install as search } from "./search.js";

/** @type {((app: import("./types.js").App) => unknown)[]} */
export const FEATURES = [
  address,
  guilds,
  search,
];
