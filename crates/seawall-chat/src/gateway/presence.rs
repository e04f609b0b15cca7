//! Caches the merged per-user presences that the users' owners publish.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use seawall_policy::Mono;
use serde_json::{Value, json};

use super::entry::{EntryBody, Recipients};
use crate::event::{EventKind, Presence};
use crate::id::Id;
use crate::model::Member;
use crate::owner::limits::GATEWAY_TIMEOUT;
use crate::state::GuildState;

/// How long a new owner process has to republish a presence before the user counts as offline. The owner
/// process relearns presences from the gateways, and dead gateways never report, so this is
/// [`GATEWAY_TIMEOUT`] plus time for the reports.
const CONFIRM_TIMEOUT: Duration = GATEWAY_TIMEOUT.saturating_mul(3);

#[derive(Default)]
pub(super) struct Presences {
    /// The users that are not offline.
    online: Mutex<HashMap<Id, Presence>>,
    /// The users published by a previous owner but not yet by the current one, each with a deadline.
    unconfirmed: Mutex<HashMap<Id, Mono>>,
}

impl Presences {
    fn online(&self) -> MutexGuard<'_, HashMap<Id, Presence>> {
        self.online.lock()
    }

    fn unconfirmed(&self) -> MutexGuard<'_, HashMap<Id, Mono>> {
        self.unconfirmed.lock()
    }

    /// Handles a change of some users' owner: their cached presences stay valid until the new owner replaces them or
    /// the deadline passes.
    pub(super) fn mark_unconfirmed(&self, is_affected: impl Fn(Id) -> bool, now: Mono) {
        let mut unconfirmed = self.unconfirmed();
        let online = self.online();
        unconfirmed.extend(
            online.keys().filter(|user| is_affected(**user)).map(|user| (*user, now + CONFIRM_TIMEOUT)),
        );
    }

    /// Removes and returns the users whose owners have not confirmed them by the deadline.
    pub(super) fn expire_unconfirmed(&self, now: Mono) -> Vec<Id> {
        let mut unconfirmed = self.unconfirmed();
        let expired =
            Vec::from_iter(unconfirmed.extract_if(|_, deadline| now >= *deadline).map(|(user, _)| user));
        let mut online = self.online();
        expired.iter().for_each(|user| _ = online.remove(user));
        expired
    }

    /// Stores a presence that an owner published. Returns whether it differs from the cached one.
    pub(super) fn update(&self, presence: &Presence) -> bool {
        // Hold this lock throughout, so that the update cannot race with expiry.
        let mut unconfirmed = self.unconfirmed();
        unconfirmed.remove(&presence.user);
        let mut online = self.online();
        if presence.status == "offline" {
            return online.remove(&presence.user).is_some();
        }
        online.insert(presence.user, presence.clone()).is_none_or(|known| {
            let activities = presence.activities.iter().map(|activity| activity.get());
            known.status != presence.status
                || activities.ne(known.activities.iter().map(|activity| activity.get()))
        })
    }

    pub(super) fn get(&self, user: Id) -> Presence {
        let offline = || Presence { user, status: "offline".to_owned(), activities: Vec::new() };
        self.get_online(user).unwrap_or_else(offline)
    }

    /// The presence payloads of those `users` that are not offline.
    pub(super) fn payloads(&self, users: impl Iterator<Item = Id>) -> Vec<Value> {
        let online = self.online();
        users.filter_map(|user| online.get(&user)).map(payload).collect()
    }

    /// The number of a guild's members that are not offline.
    pub(super) fn online_count(&self, guild: &GuildState) -> usize {
        let online = self.online();
        guild.members.keys().filter(|user| online.contains_key(user)).count()
    }

    /// A user's presence, unless the user is offline.
    pub(super) fn get_online(&self, user: Id) -> Option<Presence> {
        self.online().get(&user).cloned()
    }

    /// The members that are not offline.
    pub(super) fn online_among<'m>(&self, members: &'m HashMap<Id, Member>) -> Vec<&'m Member> {
        self.online().keys().filter_map(|user| members.get(user)).collect()
    }
}

/// A presence in Discord's format.
fn payload(presence: &Presence) -> Value {
    let Presence { user, status, activities } = presence;
    let client = if status == "offline" { json!({}) } else { json!({ "desktop": status }) };
    json!({ "user": { "id": user }, "status": status, "activities": activities, "client_status": client })
}

pub(super) fn presence_update(guild: Id, presence: &Presence) -> EntryBody {
    let mut d = payload(presence);
    d["guild_id"] = json!(guild);
    EntryBody::Dispatch {
        origin: None,
        to: Recipients::Guild(guild),
        t: EventKind::PresenceUpdate,
        author: Some(presence.user),
        mentions: Box::default(),
        d: d.to_string().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn presence(user: u64, status: &str) -> Presence {
        Presence { user: Id(user), status: status.to_owned(), activities: Vec::new() }
    }

    #[test]
    fn users_unconfirmed_by_a_new_owner_go_offline() {
        let (presences, start) = (Presences::default(), Mono(0));
        for user in 1..=4 {
            presences.update(&presence(user, "online"));
        }
        presences.mark_unconfirmed(|_| true, start);
        presences.update(&presence(1, "idle"));
        presences.update(&presence(2, "offline"));
        presences.update(&presence(5, "online"));
        assert!(
            presences.expire_unconfirmed(start + (CONFIRM_TIMEOUT - Duration::from_millis(1))).is_empty()
        );
        let statuses = || [1, 2, 3, 4, 5].map(|user| presences.get(Id(user)).status);
        assert_eq!(statuses(), ["idle", "offline", "online", "online", "online"]);
        let mut expired = presences.expire_unconfirmed(start + CONFIRM_TIMEOUT);
        expired.sort_unstable();
        assert_eq!(expired, [Id(3), Id(4)]);
        assert_eq!(statuses(), ["idle", "offline", "offline", "offline", "online"]);
        let again = presences.expire_unconfirmed(start + CONFIRM_TIMEOUT * 9);
        assert!(again.is_empty(), "users expire only once");
    }

    #[test]
    fn second_owner_change_restarts_the_deadline() {
        let (presences, start) = (Presences::default(), Mono(0));
        presences.update(&presence(1, "online"));
        presences.mark_unconfirmed(|_| true, start);
        presences.mark_unconfirmed(|_| true, start + CONFIRM_TIMEOUT / 2);
        assert!(presences.expire_unconfirmed(start + CONFIRM_TIMEOUT).is_empty());
        assert_eq!(presences.expire_unconfirmed(start + CONFIRM_TIMEOUT + CONFIRM_TIMEOUT / 2), [Id(1)]);
    }
}
