//! Presence tracking: merges the presences of each user's sessions.
//!
//! A user's state lives only in its owner's memory, for one term. A new owner announces its ranges
//! ([`super::FeedItem::Ranges`]), and every gateway reports those users' sessions again.
//!
//! A lagging subscriber must not miss a user going offline, so changes are versioned instead of queued: each
//! user has the version of its last change, and a subscriber reads all users after the last version it has
//! seen. However slow it is, it gets each user once, with the current value.

use std::collections::{BTreeMap, HashMap, HashSet};

use seawall_policy::Mono;
use serde_json::value::RawValue;

use super::limits::{GATEWAY_TIMEOUT, OFFLINE_USERS_MAX, PRESENCE_INTERVAL, SESSIONS_MAX};
use crate::event::Presence;
use crate::id::Id;

#[derive(Debug, Default)]
pub struct Presences {
    users: HashMap<Id, UserPresence>,
    /// Users by the version of their last change.
    changes: BTreeMap<u64, Id>,
    /// Users with an unpublished change.
    dirty: HashSet<Id>,
    gateways: HashMap<String, Gateway>,
    last_version: u64,
    offline: usize,
}

#[derive(Debug, Default)]
struct UserPresence {
    sessions: Vec<Session>,
    published: PresenceState,
    version: u64,
    published_at: Option<Mono>,
}

#[derive(Debug)]
struct Session {
    gateway: String,
    id: String,
    state: PresenceState,
}

#[derive(Debug, Clone, Default)]
struct PresenceState {
    status: Status,
    activities: Vec<Box<RawValue>>,
}

/// Ordered by precedence: a user shows the greatest status of its sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum Status {
    #[default]
    Offline,
    Idle,
    Online,
    Dnd,
}

#[derive(Debug, Default)]
struct Gateway {
    subscriptions: usize,
    unsubscribed_at: Option<Mono>,
}

impl PresenceState {
    fn same_as(&self, other: &PresenceState) -> bool {
        let texts =
            |state: &PresenceState| state.activities.iter().map(|a| a.get().to_owned()).collect::<Vec<_>>();
        self.status == other.status && texts(self) == texts(other)
    }
}

impl Status {
    fn parse(text: &str) -> Status {
        match text {
            "online" => Status::Online,
            "idle" => Status::Idle,
            "dnd" => Status::Dnd,
            // Invisible and unknown statuses appear as offline.
            _ => Status::Offline,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Status::Offline => "offline",
            Status::Idle => "idle",
            Status::Online => "online",
            Status::Dnd => "dnd",
        }
    }
}

impl Presences {
    /// Sets a session's presence; "offline" removes the session.
    pub fn set(
        &mut self,
        user: Id,
        gateway: &str,
        session: &str,
        status: &str,
        activities: Vec<Box<RawValue>>,
        now: Mono,
    ) {
        self.gateways
            .entry(gateway.to_owned())
            .or_insert_with(|| Gateway { subscriptions: 0, unsubscribed_at: Some(now) });
        let entry = self.users.entry(user).or_default();
        entry.sessions.retain(|s| (s.gateway.as_str(), s.id.as_str()) != (gateway, session));
        if status != "offline" {
            if entry.sessions.len() >= SESSIONS_MAX {
                entry.sessions.remove(0);
            }
            let state = PresenceState { status: Status::parse(status), activities };
            entry.sessions.push(Session { gateway: gateway.to_owned(), id: session.to_owned(), state });
        }
        self.dirty.insert(user);
    }

    pub fn gateway_subscribed(&mut self, gateway: &str) {
        let entry = self.gateways.entry(gateway.to_owned()).or_default();
        entry.subscriptions += 1;
        entry.unsubscribed_at = None;
    }

    pub fn gateway_unsubscribed(&mut self, gateway: &str, now: Mono) {
        if let Some(entry) = self.gateways.get_mut(gateway) {
            entry.subscriptions = entry.subscriptions.saturating_sub(1);
            if entry.subscriptions == 0 {
                entry.unsubscribed_at = Some(now);
            }
        }
    }

    /// Expires gateways and publishes changes, at most one per user per [`PRESENCE_INTERVAL`]. Returns the
    /// latest version if it advanced.
    pub fn tick(&mut self, now: Mono) -> Option<u64> {
        self.expire_gateways(now);
        let before = self.last_version;
        for user in std::mem::take(&mut self.dirty) {
            let Some(entry) = self.users.get_mut(&user) else { continue };
            if entry.published_at.is_some_and(|at| now.since(at) < PRESENCE_INTERVAL) {
                self.dirty.insert(user);
                continue;
            }
            let state = entry.merged();
            if state.same_as(&entry.published) {
                if entry.version == 0 && entry.sessions.is_empty() {
                    // The user disconnected before any presence was published.
                    self.users.remove(&user);
                }
                continue;
            }
            let is_offline = |state: &PresenceState| usize::from(state.status == Status::Offline);
            if entry.version > 0 {
                self.offline -= is_offline(&entry.published);
            }
            self.offline += is_offline(&state);
            self.changes.remove(&entry.version);
            self.last_version += 1;
            self.changes.insert(self.last_version, user);
            (entry.published, entry.version, entry.published_at) = (state, self.last_version, Some(now));
        }
        self.evict_offline();
        (self.last_version > before).then_some(self.last_version)
    }

    pub(super) fn has_unpublished(&self) -> bool {
        !self.dirty.is_empty()
    }

    fn expire_gateways(&mut self, now: Mono) {
        let is_expired =
            |g: &Gateway| g.unsubscribed_at.is_some_and(|since| now.since(since) >= GATEWAY_TIMEOUT);
        let expired = self.gateways.iter().filter(|(_, g)| is_expired(g)).map(|(name, _)| name.clone());
        for gateway in expired.collect::<Vec<_>>() {
            self.gateways.remove(&gateway);
            for (user, entry) in &mut self.users {
                let before = entry.sessions.len();
                entry.sessions.retain(|s| s.gateway != gateway);
                if entry.sessions.len() < before {
                    self.dirty.insert(*user);
                }
            }
        }
    }

    /// Evicts the longest-offline users beyond [`OFFLINE_USERS_MAX`].
    fn evict_offline(&mut self) {
        if self.offline <= OFFLINE_USERS_MAX {
            return;
        }
        let excess = self.offline - OFFLINE_USERS_MAX;
        let is_offline = |user: &Id| {
            self.users
                .get(user)
                .is_some_and(|p| p.published.status == Status::Offline && p.sessions.is_empty())
        };
        let oldest = self.changes.iter().filter(|(_, user)| is_offline(user)).take(excess);
        for (version, user) in oldest.map(|(n, u)| (*n, *u)).collect::<Vec<_>>() {
            self.changes.remove(&version);
            self.users.remove(&user);
            self.offline -= 1;
        }
    }

    /// At most `max` users that changed after version `from`, each with its version.
    #[must_use]
    pub fn since(&self, from: u64, max: usize) -> Vec<(u64, Presence)> {
        let changed = self.changes.range(from + 1..).take(max);
        changed.filter_map(|(version, user)| Some((*version, self.published(*user)?))).collect()
    }

    /// The last published presence of each user that `filter` accepts.
    pub fn matching(&self, filter: impl Fn(Id) -> bool) -> Vec<Presence> {
        self.changes.values().filter(|user| filter(**user)).filter_map(|user| self.published(*user)).collect()
    }

    fn published(&self, user: Id) -> Option<Presence> {
        let PresenceState { status, activities } = &self.users.get(&user)?.published;
        Some(Presence { user, status: status.name().to_owned(), activities: activities.clone() })
    }

    /// Forgets users without publishing a change.
    pub fn forget(&mut self, filter: impl Fn(Id) -> bool) {
        for (_, entry) in self.users.extract_if(|user, _| filter(*user)) {
            if self.changes.remove(&entry.version).is_some() && entry.published.status == Status::Offline {
                self.offline -= 1;
            }
        }
    }
}

impl UserPresence {
    /// The greatest status of all sessions, with the activities of the newest visible session that has any.
    fn merged(&self) -> PresenceState {
        let status = self.sessions.iter().map(|s| s.state.status).max().unwrap_or_default();
        if status == Status::Offline {
            return PresenceState::default();
        }
        let visible = self.sessions.iter().rev().filter(|s| s.state.status != Status::Offline);
        let activities = visible.map(|s| &s.state.activities).find(|a| !a.is_empty());
        PresenceState { status, activities: activities.cloned().unwrap_or_default() }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(ms: u64) -> Mono {
        Mono(0) + Duration::from_millis(ms)
    }

    fn changes_since(p: &Presences, from: u64) -> Vec<(Id, String)> {
        p.since(from, 100).into_iter().map(|(_, p)| (p.user, p.status)).collect()
    }

    fn with_gateways() -> Presences {
        let mut p = Presences::default();
        p.gateway_subscribed("g");
        p.gateway_subscribed("h");
        p
    }

    #[test]
    fn highest_status_across_sessions_wins() {
        let mut p = with_gateways();
        p.set(Id(1), "g", "a", "idle", Vec::new(), at(0));
        p.set(Id(1), "h", "b", "online", Vec::new(), at(0));
        assert_eq!(p.tick(at(0)), Some(1));
        assert_eq!(changes_since(&p, 0), [(Id(1), "online".to_owned())]);
        p.set(Id(1), "h", "b", "offline", Vec::new(), at(1000));
        p.tick(at(1000));
        assert_eq!(changes_since(&p, 1), [(Id(1), "idle".to_owned())]);
    }

    #[test]
    fn invisible_appears_offline() {
        let mut p = with_gateways();
        let game = serde_json::value::to_raw_value("chess").unwrap();
        p.set(Id(1), "g", "a", "invisible", vec![game], at(0));
        assert_eq!(p.tick(at(0)), None);
        assert_eq!(changes_since(&p, 0), []);
        p.set(Id(1), "g", "a", "dnd", Vec::new(), at(1));
        p.tick(at(1));
        p.set(Id(1), "g", "a", "invisible", Vec::new(), at(500));
        p.tick(at(500));
        assert_eq!(changes_since(&p, 0), [(Id(1), "offline".to_owned())]);
    }

    #[test]
    fn rapid_changes_are_coalesced() {
        let mut p = with_gateways();
        p.set(Id(1), "g", "a", "online", Vec::new(), at(0));
        assert_eq!(p.tick(at(0)), Some(1));
        for ms in 1..99 {
            p.set(Id(1), "g", "a", if ms % 2 == 0 { "idle" } else { "dnd" }, Vec::new(), at(ms));
            assert_eq!(p.tick(at(ms)), None);
        }
        assert_eq!(p.tick(at(100)), Some(2));
        assert_eq!(changes_since(&p, 1), [(Id(1), "idle".to_owned())]);
    }

    #[test]
    fn presences_expire_ten_seconds_after_gateway_unsubscribes() {
        let mut p = with_gateways();
        p.set(Id(1), "g", "a", "online", Vec::new(), at(0));
        p.set(Id(2), "h", "b", "online", Vec::new(), at(0));
        p.tick(at(0));
        p.gateway_unsubscribed("g", at(1000));
        assert_eq!(p.tick(at(10_999)), None);
        assert!(p.tick(at(11_000)).is_some());
        assert_eq!(changes_since(&p, 2), [(Id(1), "offline".to_owned())]);
        // A gateway that resubscribes in time keeps its presences.
        p.gateway_unsubscribed("h", at(12_000));
        p.gateway_subscribed("h");
        assert_eq!(p.tick(at(60_000)), None);
    }

    #[test]
    fn lagging_subscriber_gets_each_current_presence_once() {
        let mut p = with_gateways();
        for round in 0..50 {
            for user in 0..10 {
                p.set(
                    Id(user),
                    "g",
                    "a",
                    if round % 2 == 0 { "online" } else { "offline" },
                    Vec::new(),
                    at(0),
                );
            }
            p.tick(at(round * 200));
        }
        let all = changes_since(&p, 0);
        assert_eq!(all.len(), 10);
        assert!(all.iter().all(|(_, status)| status == "offline"), "{all:?}");
        assert!(changes_since(&p, p.last_version).is_empty());
    }

    #[test]
    fn offline_users_are_evicted_beyond_the_limit() {
        let mut p = with_gateways();
        let many = OFFLINE_USERS_MAX as u64 + 100;
        for status in ["online", "offline"] {
            for user in 0..many {
                p.set(Id(user), "g", "a", status, Vec::new(), at(0));
            }
            let ms = if status == "online" { 0 } else { 1000 };
            p.tick(at(ms));
        }
        assert_eq!((p.users.len(), p.changes.len()), (OFFLINE_USERS_MAX, OFFLINE_USERS_MAX));
    }
}
