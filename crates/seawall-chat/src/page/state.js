// What this page knows: guilds, channels, members, presences, who is typing, what is unread. Dispatches go in, names
// of what changed come out; drawing is somebody else's.

import { byId, nameOf } from "./dom.js";
import { can } from "./permissions.js";
import { ReadStates } from "./read-states.js";
import { Timeline } from "./timeline.js";

/** Channel types in which people write: text in a guild, direct message. */
const TEXT = 0;
const DIRECT = 1;
const GROUP = 3;
/** Whoever began to type is shown for so long, or until they have said it. */
const TYPING_MS = 10_000;
/** Channels whose messages are kept; the one looked at longest ago goes first. */
const TIMELINES_MAX = 20;
const EPHEMERAL = 64;

export class State {
  me = null;
  guilds = new Map();
  directs = new Map();
  /** Guilds that READY has named and whose GUILD_CREATE is still to come. */
  loading = new Set();
  /** The channel looked at. */
  open = null;
  thread = null;
  isAway = false;
  isMuted = () => false;
  #timelines = new Map();
  #typing = new Map();
  reads;
  #changed;

  /** `changed(what)` with "places", "members", "timeline" or "typing". */
  constructor(api, changed) {
    this.reads = new ReadStates(api, () => changed("places"));
    this.#changed = changed;
  }

  /** Applies one dispatch. Unknown ones are passed over: the protocol grows. */
  apply(t, d) {
    if (t.startsWith("MESSAGE_REACTION_")) return this.#touch(d.channel_id, (timeline) => timeline.react(t, d, this.me.id));
    switch (t) {
      case "READY": return this.#ready(d);
      case "GUILD_CREATE": return this.#guild(d);
      case "GUILD_UPDATE": return this.#rename(d);
      case "GUILD_DELETE": return this.#guildGone(d);
      case "GUILD_ROLE_CREATE":
      case "GUILD_ROLE_UPDATE":
      case "GUILD_ROLE_DELETE": return this.#role(d);
      case "THREAD_LIST_SYNC": return d.threads.forEach((thread) => this.#channel(thread));
      case "THREAD_CREATE":
      case "THREAD_UPDATE":
      case "CHANNEL_CREATE":
      case "CHANNEL_UPDATE": return this.#channel(d);
      case "THREAD_DELETE":
      case "CHANNEL_DELETE": return this.#channelGone(d);
      case "GUILD_MEMBER_ADD":
      case "GUILD_MEMBER_UPDATE": return this.#member(d);
      case "GUILD_MEMBER_REMOVE": return this.#memberGone(d);
      case "PRESENCE_UPDATE": return this.#presence(d);
      case "USER_UPDATE": return this.#profile(d);
      case "TYPING_START": return this.#types(d);
      case "MESSAGE_CREATE": return this.#said(d);
      case "MESSAGE_UPDATE": return this.#edited(d);
      case "MESSAGE_DELETE":
      case "MESSAGE_DELETE_BULK": return this.#deleted(d.channel_id, d.ids ?? [d.id]);
      case "MESSAGE_ACK": return this.reads.advance(d.channel_id, d.message_id, d.manual);
    }
  }

  /** A channel of a guild or a direct message. */
  channel(id) {
    return this.directs.get(id) ?? this.guildOf(id)?.channels.get(id) ?? null;
  }

  /** The guild a channel is in; null for direct messages. */
  guildOf(channel) {
    for (const guild of this.guilds.values()) if (guild.channels.has(channel)) return guild;
    return null;
  }

  /** Text channels of a guild, as they are listed. */
  textChannels(guild) {
    return [...guild.channels.values()]
      .filter((channel) => channel.type === TEXT && this.can(channel, "view"))
      .sort((a, b) => a.position - b.position || byId(a.id, b.id));
  }

  /** A channel's active threads. */
  threads(guild, parent) {
    return [...guild.channels.values()].filter((channel) => channel.parent_id === parent.id
      && channel.thread_metadata && (!channel.thread_metadata.archived || channel.id === this.thread
        || this.reads.of(channel.id).mentions.size > 0 || (channel.member && this.isUnread(channel))));
  }

  can(channel, permission) {
    return can(this.me.id, this.guilds.get(channel?.guild_id), channel, permission);
  }

  label(channel) {
    if (!channel) return "an archived thread";
    return [DIRECT, GROUP].includes(channel.type) ? this.directName(channel) : `${channel.type === TEXT ? "#" : ""}${channel.name}`;
  }

  usersIn(channel) {
    const members = this.guildOf(channel)?.members.values();
    return members ? [...members].map((member) => member.user) : [this.me, ...this.channel(channel)?.recipients ?? []];
  }

  mentionsMe(message) {
    const roles = this.guildOf(message.channel_id)?.members.get(this.me.id)?.roles ?? [];
    return message.mention_everyone || message.mentions.some((user) => user.id === this.me.id)
      || message.mention_roles.some((role) => roles.includes(role));
  }

  /** Direct messages, the most recent first. */
  directList() {
    return [...this.directs.values()]
      .sort((a, b) => byId(b.last_message_id ?? b.id, a.last_message_id ?? a.id));
  }

  /** What a direct message is called: its name, or the others' names. */
  directName(channel) {
    const others = channel.recipients?.filter((user) => user.id !== this.me.id).map(nameOf).join(", ");
    // A group of two must not pass for their DM: others can be added to it.
    return channel.type === GROUP ? `${channel.name || others || "Only you"} (group)` : others || "direct message";
  }

  /** The messages kept of a channel; made when it is looked at first. */
  timeline(channel) {
    const found = this.#timelines.get(channel) ?? new Timeline(channel);
    // Put last again: the map's order is the order of use.
    this.#timelines.delete(channel);
    this.#timelines.set(channel, found);
    if (this.#timelines.size > TIMELINES_MAX) {
      const [oldest] = [...this.#timelines.values()].filter((timeline) => ![this.open, this.thread].includes(timeline.channel));
      this.#timelines.delete(oldest?.channel);
    }
    return found;
  }

  /** The name somebody goes by in a channel. */
  nameIn(channel, user) {
    return this.guildOf(channel)?.members.get(user.id)?.nick ?? nameOf(this.current(channel, user));
  }

  /** A user's present profile; a message holds the one from when it was sent. */
  current(channel, user) {
    return this.guildOf(channel)?.members.get(user.id)?.user ?? user;
  }

  /** Names of those who are typing in a channel now, without us. */
  typing(channel) {
    const now = Date.now();
    const here = [...(this.#typing.get(channel) ?? [])].filter(([, who]) => who.until > now);
    return here.map(([, who]) => who.name);
  }

  /** `online`, `idle`, `dnd` or `offline`, as any guild shared with them shows it. */
  presence(user) {
    // Whoever reads this page is here.
    if (user === this.me.id) return "online";
    for (const guild of this.guilds.values()) {
      const status = guild.presences.get(user);
      if (status) return status;
    }
    return "offline";
  }

  /** The newest message read in a channel. */
  readUpTo(channel) {
    return this.reads.of(channel).read ?? "0";
  }

  isUnread(channel) {
    const { read, mentions } = this.reads.of(channel.id);
    return mentions.size > 0 || (read !== undefined && byId(read, channel.last_message_id ?? "0") < 0);
  }

  /** Everything in the channel has been seen. */
  markRead(id) {
    this.reads.ack(id, this.channel(id)?.last_message_id ?? "0");
  }

  #ready(d) {
    this.me = d.user;
    this.reads.reset();
    // What happened since is unknown: what we hold of messages may have holes.
    for (const timeline of this.#timelines.values()) timeline.forget();
    this.#typing.clear();
    const stay = this.loading = new Set(d.guilds.map((guild) => guild.id));
    for (const id of this.guilds.keys()) if (!stay.has(id)) this.guilds.delete(id);
    this.directs = new Map((d.private_channels ?? []).map((c) => [c.id, c]));
    this.#all();
  }

  #guild(d) {
    this.loading.delete(d.id);
    if (d.unavailable) return;
    // An archived thread that is open is not among the guild's threads.
    const shown = this.guilds.get(d.id)?.channels.get(this.thread);
    for (const id of this.guilds.get(d.id)?.channels.keys() ?? []) this.#timelines.get(id)?.forget();
    const presences = new Map((d.presences ?? []).map((p) => [p.user.id, p.status]));
    this.guilds.set(d.id, {
      ...d,
      roles: new Map(d.roles.map((role) => [role.id, role])),
      count: d.member_count ?? d.members.length,
      channels: new Map([...d.channels, ...shown?.thread_metadata.archived ? [shown] : [], ...d.threads].map((channel) => [channel.id, { ...channel, guild_id: d.id }])),
      members: new Map(d.members.map((member) => [member.user.id, member])),
      presences,
    });
    this.reads.load(d.id);
    this.#all();
  }

  #role(d) {
    const roles = this.guilds.get(d.guild_id)?.roles;
    if (d.role) roles?.set(d.role.id, d.role);
    else roles?.delete(d.role_id);
    this.#all();
  }

  #rename(d) {
    const guild = this.guilds.get(d.id);
    const { roles, channels, members, presences, ...settings } = d;
    if (guild) Object.assign(guild, settings);
    this.#all();
  }

  #guildGone(d) {
    this.loading.delete(d.id);
    // Unavailable: it comes back by itself, and until then nobody loses sight of it.
    if (d.unavailable) return;
    this.guilds.delete(d.id);
    this.#all();
  }

  #channel(d) {
    const home = d.guild_id ? this.guilds.get(d.guild_id)?.channels : this.directs;
    const known = home?.get(d.id);
    const last_message_id = d.last_message_id ?? known?.last_message_id ?? null;
    home?.set(d.id, { ...known, ...d, last_message_id });
    if (!known && last_message_id) this.reads.load(d.guild_id);
    else if (!known) this.reads.advance(d.id, "0");
    this.#all();
  }

  #channelGone(d) {
    this.directs.delete(d.id);
    const channels = this.guilds.get(d.guild_id)?.channels;
    channels?.delete(d.id);
    for (const one of channels?.values() ?? []) if (one.thread_metadata && one.parent_id === d.id) channels.delete(one.id);
    this.#timelines.delete(d.id);
    this.#all();
  }

  #member(d) {
    const guild = this.guilds.get(d.guild_id);
    if (!guild) return;
    const known = guild.members.get(d.user.id);
    if (!known) guild.count += 1;
    guild.members.set(d.user.id, { ...known, ...d });
    this.#all();
  }

  #memberGone(d) {
    const guild = this.guilds.get(d.guild_id);
    if (guild?.members.delete(d.user.id)) guild.count -= 1;
    guild?.presences.delete(d.user.id);
    this.#changed("members");
  }

  #presence(d) {
    this.guilds.get(d.guild_id)?.presences.set(d.user.id, d.status);
    this.#changed("members");
  }

  #profile(d) {
    Object.assign(this.me, d);
    this.#changed("places");
  }

  #types(d) {
    if (d.user_id === this.me.id) return;
    const known = d.member?.user
      ?? this.guilds.get(d.guild_id)?.members.get(d.user_id)?.user
      ?? this.directs.get(d.channel_id)?.recipients?.find((user) => user.id === d.user_id);
    const name = known ? this.nameIn(d.channel_id, known) : "Somebody";
    const here = this.#typing.get(d.channel_id) ?? new Map();
    here.set(d.user_id, { name, until: Date.now() + TYPING_MS });
    this.#typing.set(d.channel_id, here);
    this.#changed("typing");
    setTimeout(() => this.#changed("typing"), TYPING_MS + 50);
  }

  #said(d) {
    const channel = this.channel(d.channel_id);
    // An ephemeral message is not stored, and so is never unread.
    if (channel && !(d.flags & EPHEMERAL)) {
      if (byId(channel.last_message_id ?? "0", d.id) < 0) channel.last_message_id = d.id;
      const isNew = byId(this.readUpTo(channel.id), d.id) < 0;
      if (d.author.id === this.me.id) this.markRead(channel.id);
      else if (isNew && ([DIRECT, GROUP].includes(channel.type) || this.mentionsMe(d))) this.reads.of(channel.id).mentions.add(d.id);
    }
    if (this.#typing.get(d.channel_id)?.delete(d.author.id)) this.#changed("typing");
    this.#touch(d.channel_id, (timeline) => timeline.add([d]));
    this.#changed("places");
  }

  #edited(d) {
    // The event is the same for all recipients, so its reactions do not say which are this user's.
    this.#touch(d.channel_id, (timeline) => timeline.replace({ ...d, reactions: timeline.find(d.id)?.reactions }));
  }

  #deleted(channel, ids) {
    for (const id of ids) this.reads.of(channel).mentions.delete(id);
    this.#touch(channel, (timeline) => timeline.drop(ids));
    this.#changed("places");
  }

  #touch(channel, change) {
    const timeline = this.#timelines.get(channel);
    if (!timeline) return;
    change(timeline);
    if (channel === this.open || channel === this.thread) this.#changed("timeline");
  }

  #all() {
    // No events arrive for a channel that the user cannot see, so its history would have a hole if it came back.
    for (const [id, timeline] of this.#timelines) if (!this.channel(id) || !this.can(this.channel(id), "view")) timeline.forget();
    for (const part of ["places", "members", "timeline", "typing"]) this.#changed(part);
  }
}
