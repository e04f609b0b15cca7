// The modules that add to the page through menus, the panel and events. Their menu items appear in this order.

import { install as address } from "./address.js";
import { install as guilds } from "./guilds.js";
import { install as search } from "./search.js";
import { install as away } from "./away.js";
import { install as following } from "./following.js";
import { install as notificationSettings } from "./notification-settings.js";
import { install as inbox } from "./inbox.js";
import { install as notifications } from "./notifications.js";
import { install as groups } from "./groups.js";
import { install as guildSettings } from "./guild-settings.js";
import { install as pins } from "./pins.js";
import { install as channels } from "./channels.js";
import { install as members } from "./members.js";
import { install as bots } from "./bots.js";
import { install as server } from "./server.js";

/** @type {((app: import("./types.js").App) => unknown)[]} */
export const FEATURES = [
  address,
  guilds,
  search,
  away,
  following,
  notificationSettings,
  inbox,
  notifications,
  groups,
  guildSettings,
  pins,
  channels,
  members,
  bots,
  server,
];
