// Following a thread, which in Discord's API is being one of its members.

import { addMenuItems } from "./menus.js";

/** @import { App, Channel } from "./types.js" */
/** @typedef {Channel & {member?: object | null}} Thread `member` is null once it is known that the user is none */
/** @typedef {{id: string, added_members?: {user_id: string}[], removed_member_ids?: string[]}} MembersUpdate */

/** @param {App} app */
export function install(app) {
  const { state } = app;

  state.reads.onArchivedThread = (thread) => {
    const channels = state.guilds.get(thread.guild_id ?? "")?.channels;
    channels?.set(thread.id, { ...thread, ...channels.get(thread.id) });
  };

  app.on("THREAD_MEMBERS_UPDATE", (/** @type {MembersUpdate} */ update) => {
    /** @type {Thread | null} */
    const thread = state.channel(update.id);
    if (!thread) return;
    if (update.removed_member_ids?.includes(state.me.id)) thread.member = null;
    thread.member = update.added_members?.find((member) => member.user_id === state.me.id) ?? thread.member;
  });

  addMenuItems("channel", (/** @type {Thread} */ thread) => [thread.thread_metadata?.archived === false && {
    label: thread.member ? "Unfollow thread" : "Follow thread",
    async action() {
      const follows = !thread.member;
      await app.api.call(follows ? "PUT" : "DELETE", `/channels/${thread.id}/thread-members/@me`);
      thread.member = follows ? {} : null;
    },
  }]);
}

/** The event that unarchives a thread does not say who follows it. @param {App} app @param {Thread} thread */
export async function isFollowing(app, thread) {
  if (thread.member === undefined) {
    /** @type {Thread} */
    const found = await app.api.call("GET", `/channels/${thread.id}`);
    thread.member ??= found.member ?? null;
  }
  return Boolean(thread.member);
}
