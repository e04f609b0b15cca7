//! Reports each session's presence to the owner, and caches the merged per-user presences that the owner
//! publishes.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use seawall_policy::{Mono, Rng};
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::entry::{EntryBody, Recipients};
use super::hub::{Hub, HubState};
use super::session::Session;
use crate::command::{Command, CommandRequest};
use crate::event::{EventKind, Presence};
use crate::id::Id;
use crate::model::Member;
use crate::owner::limits::GATEWAY_TIMEOUT;
use crate::state::GuildState;

/// Timeout of one report. A failed report is retried.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay after a failed report.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a new owner has to republish a presence before the user counts as offline. The owner relearns
/// presences from the gateways, and dead gateways never report, so this is [`GATEWAY_TIMEOUT`] plus time for
/// the reports.
const CONFIRM_TIMEOUT: Duration = GATEWAY_TIMEOUT.saturating_mul(3);

/// This gateway's presence state.
#[derive(Default)]
pub(super) struct Presences {
    /// The users that are not offline.
    online: Mutex<HashMap<Id, Presence>>,
    /// A deadline, and the users published by a previous owner but not yet by the current one.
    unconfirmed: Mutex<Option<(Mono, HashSet<Id>)>>,
    /// Sessions whose presence must be reported. Each appears at most once.
    pending: Mutex<Vec<Arc<Session>>>,
    wake: Notify,
}

impl Presences {
    fn online(&self) -> MutexGuard<'_, HashMap<Id, Presence>> {
        self.online.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn unconfirmed(&self) -> MutexGuard<'_, Option<(Mono, HashSet<Id>)>> {
        self.unconfirmed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Handles an owner change: cached presences stay valid until the new owner replaces them or the deadline
    /// passes.
    pub(super) fn mark_unconfirmed(&self, now: Mono) {
        let all: HashSet<Id> = self.online().keys().copied().collect();
        *self.unconfirmed() = (!all.is_empty()).then_some((now + CONFIRM_TIMEOUT, all));
    }

    /// After the deadline, removes and returns the users that the owner has not confirmed.
    fn expire_unconfirmed(&self, now: Mono) -> Vec<Id> {
        let mut unconfirmed = self.unconfirmed();
        let expired = unconfirmed.take_if(|(deadline, _)| now >= *deadline);
        let expired: Vec<Id> = expired.into_iter().flat_map(|(_, users)| users).collect();
        let mut online = self.online();
        expired.iter().for_each(|user| _ = online.remove(user));
        expired
    }

    /// Queues a report for a session that has changed its presence or ended.
    pub(super) fn queue_report(&self, session: &Arc<Session>) {
        let mut state = session.lock();
        if std::mem::replace(&mut state.is_report_queued, true) {
            return;
        }
        drop(state);
        self.pending.lock().unwrap_or_else(PoisonError::into_inner).push(session.clone());
        self.wake.notify_one();
    }

    /// Queues a report for every session, because a new owner starts without presences.
    pub(super) fn report_all<'a>(&self, sessions: impl Iterator<Item = &'a Arc<Session>>) {
        sessions.for_each(|session| self.queue_report(session));
    }

    /// Stores a presence that the owner published.
    pub(super) fn update(&self, presence: &Presence) {
        // Hold this lock throughout, so that the update cannot race with expiry.
        let mut unconfirmed = self.unconfirmed();
        if let Some((_, users)) = &mut *unconfirmed {
            users.remove(&presence.user);
        }
        let mut online = self.online();
        if presence.status == "offline" {
            online.remove(&presence.user);
        } else {
            online.insert(presence.user, presence.clone());
        }
    }

    /// A user's current presence.
    pub(super) fn get(&self, user: Id) -> Presence {
        let offline = || Presence { user, status: "offline".to_owned(), activities: Vec::new() };
        self.online().get(&user).cloned().unwrap_or_else(offline)
    }

    /// The presence payloads of those `users` that are not offline.
    pub(super) fn payloads(&self, users: impl Iterator<Item = Id>) -> Vec<Value> {
        let online = self.online();
        users.filter_map(|user| online.get(&user)).map(payload).collect()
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

/// A PRESENCE_UPDATE for one guild.
fn presence_update(guild: Id, presence: &Presence) -> EntryBody {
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

impl Hub {
    /// The number of a guild's members that are not offline.
    pub(crate) fn online_count(&self, guild: &GuildState) -> usize {
        let online = self.presences.online();
        guild.members.keys().filter(|user| online.contains_key(user)).count()
    }

    /// Adds a PRESENCE_UPDATE for each of the user's guilds that has subscribers here.
    pub(super) fn fan_out_presence(
        &self,
        hub_state: &HubState,
        presence: &Presence,
        bodies: &mut Vec<EntryBody>,
    ) {
        for guild in hub_state.hidden.keys() {
            let Some(state) = self.replica.cached(*guild) else { continue };
            let is_member =
                state.read().unwrap_or_else(PoisonError::into_inner).members.contains_key(&presence.user);
            if is_member {
                bodies.push(presence_update(*guild, presence));
            }
        }
    }

    /// Publishes unconfirmed users as offline. This happens when their gateway died together with the
    /// previous owner.
    pub(super) fn expire_presences(&self, now: Mono) {
        let expired = self.presences.expire_unconfirmed(now);
        if !expired.is_empty() {
            self.shedder.mark_stale(expired, now);
            self.wake.notify_one();
        }
    }

    /// Announces a new member's presence to the guild.
    pub(super) fn announce_presence(&self, guild: Id, user: Id, bodies: &mut Vec<EntryBody>) {
        let presence = self.presences.online().get(&user).cloned();
        if let Some(presence) = presence
            && self.shedder.admit_presence(user, self.clock.now())
        {
            bodies.push(presence_update(guild, &presence));
        }
    }

    /// Reports presences until the system stops.
    pub(super) async fn run_presence_reporter(self: Arc<Self>, mut rng: Rng) {
        loop {
            let pending =
                std::mem::take(&mut *self.presences.pending.lock().unwrap_or_else(PoisonError::into_inner));
            for session in &pending {
                if self.report_one(session, &mut rng).await.is_err() {
                    self.presences.queue_report(session);
                    if !self.tasks.sleep(RETRY_DELAY).await {
                        return;
                    }
                }
            }
            if pending.is_empty() {
                tokio::select! {
                    () = self.presences.wake.notified() => {}
                    _ = self.tasks.stopping() => return,
                }
            }
        }
    }

    async fn report_one(&self, session: &Session, rng: &mut Rng) -> Result<(), crate::error::ApiError> {
        let (status, activities) = {
            let mut state = session.lock();
            state.is_report_queued = false;
            if state.is_ended {
                ("offline", Vec::new())
            } else {
                (state.presence.status, state.presence.activities.clone())
            }
        };
        let command = Command::Presence {
            gateway: self.gateway.clone(),
            session: session.id.to_string(),
            status: status.to_owned(),
            activities,
        };
        let mut key = [0; 16];
        key[..8].copy_from_slice(&rng.next_u64().to_le_bytes());
        key[8..].copy_from_slice(&rng.next_u64().to_le_bytes());
        let timeout_ms = REPORT_TIMEOUT.as_millis() as u64;
        let request = CommandRequest { requester: Some(session.user), command, key, timeout_ms };
        self.owner.submit(request).await.map(|_| ())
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
        presences.mark_unconfirmed(start);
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
        assert!(
            presences.expire_unconfirmed(start + CONFIRM_TIMEOUT * 9).is_empty(),
            "users expire only once"
        );
    }

    #[test]
    fn second_owner_change_restarts_the_deadline() {
        let (presences, start) = (Presences::default(), Mono(0));
        presences.update(&presence(1, "online"));
        presences.mark_unconfirmed(start);
        presences.mark_unconfirmed(start + CONFIRM_TIMEOUT / 2);
        assert!(presences.expire_unconfirmed(start + CONFIRM_TIMEOUT).is_empty());
        assert_eq!(presences.expire_unconfirmed(start + CONFIRM_TIMEOUT + CONFIRM_TIMEOUT / 2), [Id(1)]);
    }
}
