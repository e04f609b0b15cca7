// Types for the checker: the parts of Discord's objects that the page reads, and what its modules share.

/** @typedef {{id: string, username: string, global_name?: string | null, avatar?: string | null, bot?: boolean}} User */
/** @typedef {{user: User, roles: string[], nick?: string | null, communication_disabled_until?: string | null}} Member */
/** @typedef {{id: string, name: string, permissions: string, position: number, color: number, mentionable: boolean}} Role */
/** @typedef {{id: string, type: number, allow: string, deny: string}} Overwrite */
/** @typedef {{url: string, filename: string}} Attachment */
/** @typedef {{title?: string, description?: string, fields?: {name: string, value: string}[]}} Embed */

/**
 * @typedef {object} Channel
 * @property {string} id
 * @property {number} type
 * @property {string} [name]
 * @property {string} [guild_id]
 * @property {string} [owner_id]
 * @property {number} [position]
 * @property {string | null} [topic]
 * @property {string | null} [parent_id] a channel's category, or a thread's channel
 * @property {string | null} [last_message_id]
 * @property {Overwrite[]} [permission_overwrites]
 * @property {User[]} [recipients]
 * @property {{archived: boolean, locked: boolean}} [thread_metadata]
 */

/**
 * @typedef {object} Guild
 * @property {string} id
 * @property {string} name
 * @property {string} owner_id
 * @property {number} count all members; `members` lacks a large guild's offline ones
 * @property {Map<string, Member>} members
 * @property {Map<string, Role>} roles
 * @property {Map<string, Channel>} channels with categories and threads
 */

/**
 * @typedef {object} Message
 * @property {string} id
 * @property {string} channel_id
 * @property {string} [guild_id]
 * @property {number} type
 * @property {number} flags
 * @property {User} author
 * @property {string} content
 * @property {string} timestamp
 * @property {boolean} pinned
 * @property {boolean} mention_everyone
 * @property {User[]} mentions
 * @property {string[]} mention_roles
 * @property {Attachment[]} attachments
 * @property {Embed[]} embeds
 * @property {string | number} [nonce]
 */

/**
 * @typedef {object} Timeline
 * @property {string} channel
 * @property {Message[]} messages oldest first
 * @property {boolean} loaded
 * @property {boolean} complete whether it has the channel's first message
 * @property {(id: string) => Message | undefined} find
 * @property {(messages: Message[]) => void} add
 */

/**
 * @typedef {object} State
 * @property {User} me set by READY
 * @property {string | null} open the channel in the middle
 * @property {string | null} thread the thread beside it
 * @property {boolean} isAway while it is set, nothing is marked as read
 * @property {Map<string, Guild>} guilds
 * @property {Map<string, Channel>} directs
 * @property {Set<string>} loading guilds that have not arrived yet
 * @property {import("./read-states.js").ReadStates} reads
 * @property {(type: string, data: object) => void} apply
 * @property {(id: string | null | undefined) => Channel | null} channel
 * @property {(channel: string | null) => Guild | null} guildOf
 * @property {(guild: Guild) => Channel[]} textChannels
 * @property {(guild: Guild, parent: Channel) => Channel[]} threads
 * @property {() => Channel[]} directList
 * @property {(channel: Channel | null, permission: import("./permissions.js").Permission) => boolean} can
 * @property {(channel: Channel | null) => string} label
 * @property {(channel: string) => User[]} usersIn
 * @property {(channel: string, user: User) => string} nameIn
 * @property {(channel: string) => Timeline} timeline
 * @property {(message: Message) => boolean} mentionsMe
 * @property {(channel: Channel) => boolean} isUnread
 * @property {(channel: Channel) => boolean} isMuted
 * @property {(channel: string) => string} readUpTo
 * @property {(channel: string) => void} markRead
 */

/**
 * @typedef {object} Api
 * @property {<T = unknown>(method: string, path: string, body?: unknown, headers?: Record<string, string>) => Promise<T>} call
 * @property {(channel: string, message: object, files: File[]) => Promise<Message>} say
 * @property {(channel: string) => Promise<null>} typing
 * @property {(user: string) => Promise<Channel>} directWith
 */
/** @typedef {Error & {status: number, code: number}} ApiError `status` is 0 if there was no response */

/**
 * @typedef {object} App
 * @property {State} state
 * @property {Api} api
 * @property {import("./gateway.js").Gateway} gateway
 * @property {import("./interactions.js").Interactions} bots
 * @property {import("./outbox.js").Outbox} outbox
 * @property {import("./saved.js").Saved} saved
 * @property {(channel: string, message?: string) => void} open
 * @property {(channel: string) => import("./pane.js").Pane | undefined} paneOf
 * @property {(channel: string) => boolean} isReading whether its newest message is on the screen
 * @property {<T>(type: string, listener: (data: T) => unknown) => void} on hears a dispatch after the state has applied it
 * @property {() => void} redraw
 * @property {(() => unknown)[]} beforeLogOut
 */

export {};
