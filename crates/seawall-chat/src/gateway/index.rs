//! Finds this gateway's sessions by id, user and guild.

use std::collections::HashMap;
use std::collections::hash_map::Entry as MapEntry;
use std::sync::Arc;

use super::entry::SessionId;
use super::session::Session;
use super::visibility::HiddenChannels;
use crate::id::Id;

/// The sessions and their users' views. Guarded by the log's lock, so that it changes only between entries.
#[derive(Default)]
pub(super) struct SessionIndex {
    pub(super) sessions: HashMap<SessionId, Arc<Session>>,
    pub(super) by_user: HashMap<Id, Vec<Arc<Session>>>,
    pub(super) by_guild: HashMap<Id, Vec<Arc<Session>>>,
    /// Per guild, the channels hidden from each user that has a session here.
    pub(super) hidden: HashMap<Id, HiddenChannels>,
    /// Users with a session being opened. Their views are maintained as if it already existed.
    watched: HashMap<Id, u32>,
}

impl SessionIndex {
    /// Maintains a user's views until a matching call of [`SessionIndex::unwatch`].
    pub(super) fn watch(&mut self, user: Id) {
        *self.watched.entry(user).or_default() += 1;
    }

    /// Undoes one [`SessionIndex::watch`].
    pub(super) fn unwatch(&mut self, user: Id) {
        if let MapEntry::Occupied(mut count) = self.watched.entry(user) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
                self.drop_unused_views(user);
            }
        }
    }

    /// Whether a user has a session here or is opening one.
    pub(super) fn has_user(&self, user: Id) -> bool {
        self.by_user.contains_key(&user) || self.watched.contains_key(&user)
    }

    /// Whether any local user is a member of the guild.
    pub(super) fn has_subscribers(&self, guild: Id) -> bool {
        self.hidden.get(&guild).is_some_and(|hidden| !hidden.is_empty())
    }

    pub(super) fn subscribe(&mut self, guild: Id, session: &Arc<Session>) {
        let sessions = self.by_guild.entry(guild).or_default();
        if !sessions.iter().any(|existing| Arc::ptr_eq(existing, session)) {
            sessions.push(session.clone());
        }
    }

    /// Unsubscribes users from the guilds they have left. Call it after their sessions have been marked
    /// dirty.
    pub(super) fn unsubscribe(&mut self, departures: &[(Id, Id)]) {
        for (guild, user) in departures {
            if self.hidden.get(guild).is_some_and(|hidden| hidden.contains_key(user)) {
                continue;
            }
            if let MapEntry::Occupied(mut sessions) = self.by_guild.entry(*guild) {
                sessions.get_mut().retain(|session| session.user != *user);
                if sessions.get().is_empty() {
                    sessions.remove();
                }
            }
        }
    }

    /// Adds a session and subscribes it to the guilds in its view.
    pub(super) fn insert(&mut self, session: &Arc<Session>) {
        self.sessions.insert(session.id, session.clone());
        self.by_user.entry(session.user).or_default().push(session.clone());
        let guilds: Vec<Id> = session.lock().cursor.view.guilds().map(|(guild, _)| guild).collect();
        for guild in guilds {
            self.subscribe(guild, session);
        }
    }

    pub(super) fn remove(&mut self, session: &Arc<Session>) {
        self.sessions.remove(&session.id);
        let guilds = self.hidden.iter().filter(|(_, hidden)| hidden.contains_key(&session.user));
        for guild in guilds.map(|(guild, _)| *guild).collect::<Vec<_>>() {
            remove_from_index(&mut self.by_guild, guild, session);
        }
        remove_from_index(&mut self.by_user, session.user, session);
        self.drop_unused_views(session.user);
    }

    fn drop_unused_views(&mut self, user: Id) {
        if !self.has_user(user) {
            self.hidden.retain(|_, hidden| {
                hidden.remove(&user);
                !hidden.is_empty()
            });
        }
    }
}

fn remove_from_index(index: &mut HashMap<Id, Vec<Arc<Session>>>, id: Id, session: &Arc<Session>) {
    if let MapEntry::Occupied(mut sessions) = index.entry(id) {
        let list = sessions.get_mut();
        if let Some(at) = list.iter().position(|s| Arc::ptr_eq(s, session)) {
            list.swap_remove(at);
        }
        if list.is_empty() {
            sessions.remove();
        }
    }
}
